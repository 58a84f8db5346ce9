import { readFileSync } from "node:fs";

const [framework, modules] = process.argv.slice(2);
const loaders = {
  async vite(directory) {
    const vite = await import(`${modules}/vite/dist/node/index.js`);
    return vite.loadEnv(process.env.NODE_ENV ?? "development", directory, "");
  },
  async next(directory) {
    const next = (await import(`${modules}/@next/env/dist/index.js`)).default;
    // Next.js remembers its first environment.
    next.updateInitialEnv({ ...Object.fromEntries(Object.keys(next.initialEnv ?? {}).map((name) => [name])), ...process.env });
    return next.loadEnvConfig(directory, true, { error(_, error) { throw error; } }, true).combinedEnv;
  },
};

for (const [directory, given] of JSON.parse(readFileSync(0))) {
  for (const name in process.env) delete process.env[name];
  Object.assign(process.env, given);
  console.log(JSON.stringify(await loaders[framework](directory).catch(() => null)));
}

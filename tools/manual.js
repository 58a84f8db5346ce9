// Zensical starts its search in a worker. This script replaces that worker for two reasons. Browsers start no worker
// from a file. And the search finds only sections that contain every word exactly, but people type questions.
(() => {
  const QUERY = 2;
  const RESULTS = 3;
  const COMMON = new Set(
    ("a all an and are at be between by can do does each for from get how i if in is it me meshd must my of on one or " +
      "other should that the to use we what when where which with").split(" "),
  );

  // The search also finds the beginning of a word, so "chang" finds "change", "changed" and "changes".
  const stem = (word) => word.replace(/^([a-z]{4,}?)(ies|ing|ed|es|(?<!s)s|e|y)$/, "$1");

  // The queries to try until one has results: all words, then the important ones, then fewer of those.
  function queries(input) {
    const all = input.replace(/[?,]/g, " ").split(/\s+/).filter(Boolean);
    const words = all.filter((word) => !COMMON.has(word.toLowerCase()));
    const fewer = words.length > 1 ? words.map((_, at) => words.filter((_, other) => other !== at)) : [];
    // In a whole question, the common words would only select long sections.
    const tried = all.length > 4 && words.length ? [words, ...fewer] : [all, words, ...fewer];
    return tried.map((each) => each.map(stem).join(" "));
  }

  window.Worker = function () {
    const worker = { terminate() {} };
    let request = null;
    let untried = [];
    const ask = () => self.onmessage({ data: { type: QUERY, data: { ...request, input: untried.shift() } } });
    const self = {
      postMessage(message) {
        if (message.type === RESULTS && !message.data.items.length && untried.length) ask();
        else setTimeout(() => worker.onmessage?.({ data: message }));
      },
    };
    /* ZENSICAL'S WORKER */
    worker.postMessage = (message) =>
      setTimeout(() => {
        if (message.type !== QUERY) return self.onmessage({ data: structuredClone(message) });
        request = structuredClone(message.data);
        untried = queries(request.input);
        return ask();
      });
    return worker;
  };
})();

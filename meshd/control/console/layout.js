// Computes the positions of the map's boxes, labels and lines. Pure functions.
//
// The boxes are in layers from callers to callees (Sugiyama, Tagawa, Toda 1981): remove cycles, assign
// a layer to each box, order each layer so that few lines cross, then straighten the lines. Every label
// has its own place in a layer between two layers of boxes, so that elements never overlap.
//
// "along" is the direction of the calls, "across" the other one. The page may rotate the map by 90 degrees.

const SWEEPS = 15; // Odd, so that the last one goes from callers to called, which makes chains straight.
const GAP = { box: 22, line: 12 };

/**
 * @param boxes [{id, along, across, first}]: sizes; `first` puts who calls from outside at the beginning.
 * @param lines [{id, source, target, along, across}]: sizes of their labels.
 * @param space Between two layers.
 * @returns {{along, across, boxes: Map, lines: Map}} sizes, centres of boxes, and of each line its label's centre and
 *   its points; around a point it goes straight along for `level` both ways, so that it passes between boxes.
 */
export function layout(boxes, lines, space) {
  const known = new Map(boxes.map((box) => [box.id, box]));
  const usable = lines.filter((line) => known.has(line.source) && known.has(line.target));
  const result = { along: 0, across: 0, boxes: new Map(), lines: new Map() };
  for (const part of parts(boxes, usable)) {
    const placed = arrange(part.boxes, part.lines, space);
    for (const [id, at] of placed.boxes) result.boxes.set(id, { along: at.along, across: at.across + result.across });
    for (const [id, line] of placed.lines) {
      const points = line.points.map((point) => ({ ...point, across: point.across + result.across }));
      result.lines.set(id, { points, label: points[line.label] });
    }
    result.along = Math.max(result.along, placed.along);
    result.across += placed.across + 2 * GAP.box;
  }
  result.across = Math.max(0, result.across - 2 * GAP.box);
  return result;
}

/** The connected parts of the graph, the largest first. */
function parts(boxes, lines) {
  const leader = new Map(boxes.map((box) => [box.id, box.id]));
  const find = (id) => {
    while (leader.get(id) !== id) id = leader.get(id);
    return id;
  };
  for (const line of lines) leader.set(find(line.source), find(line.target));
  const found = new Map();
  const part = (id) => {
    const key = find(id);
    if (!found.has(key)) found.set(key, { boxes: [], lines: [] });
    return found.get(key);
  };
  for (const box of boxes) part(box.id).boxes.push(box);
  for (const line of lines) part(line.source).lines.push(line);
  return [...found.values()].sort((one, other) => other.boxes.length - one.boxes.length);
}

function arrange(boxes, lines, space) {
  const apart = lines.filter((line) => line.source !== line.target);
  const turned = backwards(boxes, apart);
  const ends = (line) => (turned.has(line.id) ? [line.target, line.source] : [line.source, line.target]);
  const layerOf = layers(boxes, apart.map(ends));
  const { rows, ways } = placeVertices(boxes, apart, ends, layerOf);
  order(rows);
  straighten(rows);
  return measured(rows, ways, lines, turned, space);
}

/** The lines that close a cycle. The layout treats them as reversed. */
function backwards(boxes, lines) {
  const next = new Map(boxes.map((box) => [box.id, []]));
  const called = new Set();
  for (const line of lines) {
    next.get(line.source).push(line);
    called.add(line.target);
  }
  const begin = [...boxes].sort((one, other) => rank(one, called) - rank(other, called));
  const state = new Map();
  const turned = new Set();
  for (const box of begin) {
    if (state.has(box.id)) continue;
    state.set(box.id, "open");
    const stack = [[box.id, 0]];
    while (stack.length) {
      const top = stack[stack.length - 1];
      const line = next.get(top[0])[top[1]++];
      if (!line) {
        state.set(top[0], "done");
        stack.pop();
      } else if (state.get(line.target) === "open") {
        turned.add(line.id);
      } else if (!state.has(line.target)) {
        state.set(line.target, "open");
        stack.push([line.target, 0]);
      }
    }
  }
  return turned;
}

const rank = (box, called) => (box.first ? 0 : called.has(box.id) ? 2 : 1);

/** The layer of each box: after all of its callers, and as near to its callees as possible. */
function layers(boxes, pairs) {
  const incoming = new Map(boxes.map((box) => [box.id, []]));
  const outgoing = new Map(boxes.map((box) => [box.id, []]));
  for (const [source, target] of pairs) {
    incoming.get(target).push(source);
    outgoing.get(source).push(target);
  }
  const open = new Map(boxes.map((box) => [box.id, incoming.get(box.id).length]));
  const layer = new Map(boxes.map((box) => [box.id, 0]));
  const ready = boxes.filter((box) => !open.get(box.id)).map((box) => box.id);
  for (let at = 0; at < ready.length; at++) {
    for (const target of outgoing.get(ready[at])) {
      layer.set(target, Math.max(layer.get(target), layer.get(ready[at]) + 1));
      open.set(target, open.get(target) - 1);
      if (!open.get(target)) ready.push(target);
    }
  }
  const first = new Set(boxes.filter((box) => box.first).map((box) => box.id));
  for (const id of ready.reverse()) {
    if (incoming.get(id).length || first.has(id) || !outgoing.get(id).length) continue;
    layer.set(id, Math.min(...outgoing.get(id).map((target) => layer.get(target))) - 1);
  }
  return layer;
}

/** Boxes are in even rows. Each line has a point in every row that it crosses; one of them is the place of its label. */
function placeVertices(boxes, lines, ends, layerOf) {
  const rows = Array.from({ length: 2 * Math.max(...layerOf.values()) + 1 }, () => []);
  const vertices = new Map();
  const put = (row, vertex) => {
    Object.assign(vertex, { row, before: [], after: [], at: 0 });
    rows[row].push(vertex);
    return vertex;
  };
  for (const box of boxes) vertices.set(box.id, put(2 * layerOf.get(box.id), { ...box, box: true }));
  const ways = new Map();
  for (const line of lines) {
    const [from, to] = ends(line).map((id) => vertices.get(id));
    const way = [from];
    // Place the label beside the caller, where it is easy to find.
    const labelled = to.row - from.row > 2 && from.after.length > 8 ? to.row - 1 : from.row + 1;
    for (let row = from.row + 1; row < to.row; row++) {
      const label = row === labelled;
      way.push(put(row, { label, along: label ? line.along : 0, across: label ? line.across : 2 }));
    }
    way.push(to);
    for (let at = 1; at < way.length; at++) {
      way[at - 1].after.push(way[at]);
      way[at].before.push(way[at - 1]);
    }
    ways.set(line.id, way);
  }
  return { rows, ways };
}

/** Reduces crossings: moves every point to the middle of its neighbours, in both directions, and keeps the best order. */
function order(rows) {
  const number = () => rows.forEach((row) => row.forEach((vertex, at) => (vertex.at = at)));
  number();
  let best = rows.map((row) => [...row]);
  let fewest = crossings(rows);
  for (let sweep = 0; sweep < SWEEPS && fewest; sweep++) {
    const forth = sweep % 2 === 0;
    for (const row of forth ? rows : [...rows].reverse()) {
      for (const vertex of row) vertex.preferred = middle(forth ? vertex.before : vertex.after, vertex.at);
      row.sort((one, other) => one.preferred - other.preferred || one.at - other.at);
      row.forEach((vertex, at) => (vertex.at = at));
    }
    const found = crossings(rows);
    if (found < fewest) {
      fewest = found;
      best = rows.map((row) => [...row]);
    }
  }
  best.forEach((row, at) => (rows[at] = row));
  number();
}

function middle(vertices, otherwise) {
  return vertices.length ? vertices.reduce((sum, vertex) => sum + vertex.at, 0) / vertices.length : otherwise;
}

/** How many pairs of lines cross between neighbouring rows: inversions, counted by a tree (Barth et al. 2002). */
function crossings(rows) {
  let count = 0;
  for (let at = 1; at < rows.length; at++) {
    const size = rows[at].length;
    const tree = new Array(size + 1).fill(0);
    let seen = 0;
    for (const vertex of rows[at - 1]) {
      const targets = vertex.after.map((each) => each.at);
      for (const target of targets) {
        let smaller = 0;
        for (let node = target + 1; node > 0; node -= node & -node) smaller += tree[node];
        count += seen - smaller;
      }
      for (const target of targets) {
        for (let node = target + 1; node <= size; node += node & -node) tree[node]++;
        seen++;
      }
    }
  }
  return count;
}

/** The positions across: as near to the middle of the neighbours as the order and the gaps allow. */
function straighten(rows) {
  for (const row of rows) {
    let edge = 0;
    for (const vertex of row) {
      vertex.place = edge + vertex.across / 2;
      edge += vertex.across + gap(vertex, vertex);
    }
  }
  for (let sweep = 0; sweep < SWEEPS; sweep++) {
    const forth = sweep % 2 === 0;
    for (const row of forth ? rows : [...rows].reverse()) {
      for (const vertex of row) {
        const near = forth ? vertex.before : vertex.after;
        vertex.preferred = near.length ? near.reduce((sum, each) => sum + each.place, 0) / near.length : vertex.place;
        vertex.weight = near.length ? (vertex.box ? 1 : 2) : 0.1;
      }
      settle(row);
    }
  }
}

const gap = (one, other) => (one.box && other.box ? GAP.box : GAP.line);

/** Least squares with minimum distances: neighbours that would overlap move as one block. */
function settle(row) {
  const blocks = [];
  let offset = 0;
  row.forEach((vertex, at) => {
    if (at) offset += (row[at - 1].across + vertex.across) / 2 + gap(row[at - 1], vertex);
    vertex.offset = offset;
    let block = { vertices: [vertex], weight: vertex.weight, sum: vertex.weight * (vertex.preferred - offset) };
    while (blocks.length && blocks.at(-1).sum / blocks.at(-1).weight > block.sum / block.weight) {
      const last = blocks.pop();
      block = { vertices: last.vertices.concat(block.vertices), weight: last.weight + block.weight, sum: last.sum + block.sum };
    }
    blocks.push(block);
  });
  for (const block of blocks) for (const vertex of block.vertices) vertex.place = block.sum / block.weight + vertex.offset;
}

function measured(rows, ways, lines, turned, space) {
  const all = rows.flat();
  const top = Math.min(...all.map((vertex) => vertex.place - vertex.across / 2));
  const result = { along: 0, across: 0, boxes: new Map(), lines: new Map() };
  let edge = 0;
  for (const row of rows) {
    const thick = Math.max(...row.map((vertex) => vertex.along));
    for (const vertex of row) {
      vertex.x = edge + thick / 2;
      vertex.level = vertex.label ? vertex.along / 3 : !vertex.box && vertex.row % 2 === 0 ? thick / 2 : 0;
      vertex.y = vertex.place - top;
      result.across = Math.max(result.across, vertex.y + vertex.across / 2);
      if (vertex.box) result.boxes.set(vertex.id, { along: vertex.x, across: vertex.y });
    }
    result.along = edge + thick;
    edge += thick + space;
  }
  for (const line of lines) {
    const way = ways.get(line.id);
    if (!way) continue;
    const vertices = turned.has(line.id) ? [...way].reverse() : way;
    const points = vertices.map((vertex) => ({ along: vertex.x, across: vertex.y, level: vertex.level }));
    result.lines.set(line.id, { points, label: vertices.findIndex((vertex) => vertex.label) });
  }
  return result;
}

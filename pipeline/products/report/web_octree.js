// The points that web_cloud.py wrote: which nodes a view needs, and the point at a pixel.
// A position is [east, north, up] in metres from the origin of the cloud. A viewport is one of deck.gl.
"use strict";

async function openOctree(cloud) {
  // A node gets its children if its points lie farther apart on the screen.
  const GAP_PX = 3;
  const MOST_SHOWN = 2_000_000, MOST_KEPT = 2 * MOST_SHOWN;
  // A click finds the foremost point that covers it, else the nearest one within reach of a finger.
  const REACH_PX = 14;
  // The other columns are only read again for a click.
  const DRAWN = ["red", "green", "blue", "class", "sigma_local", "distance", "has_distance"];
  const { range, sum } = Geometry;
  const stepsM = site.metres_per_unit.map((one) => one * cloud.step);
  const toPosition = (steps) => steps.map((one, k) => one * stepsM[k]);

  const nodes = await Data.loadJson(cloud.nodes);
  const byKey = new Map(nodes.map((node) => [`${node.key}`, node]));
  for (const node of nodes) {
    const [depth, ...place] = node.key;
    Object.assign(node, { low: toPosition(node.low), high: toPosition(node.high), gapM: (cloud.cell * stepsM[0]) / 2 ** depth, children: [] });
    node.parent = byKey.get(`${[depth - 1, ...place.map((one) => one >> 1)]}`);
    node.parent?.children.push(node);
  }
  // The box of a node also holds all nodes below it.
  for (const { parent, low, high } of nodes.slice(1).reverse()) {
    parent.low = parent.low.map((one, k) => Math.min(one, low[k]));
    parent.high = parent.high.map((one, k) => Math.max(one, high[k]));
  }
  const [root] = nodes;

  // Undoes `_encode_column` for each column.
  async function readColumns({ name, count }) {
    const bytes = new Uint8Array(await Data.load(name)), columns = {};
    let start = 0;
    for (const column of cloud.columns) {
      const width = bytes[start++], values = new Int32Array(count);
      for (let byte = 0; byte < width; byte++, start += count) {
        for (let i = 0; i < count; i++) values[i] |= bytes[start + i] << (8 * byte);
      }
      for (let i = 0, value = 0; i < count; i++) values[i] = value += (values[i] >>> 1) ^ -(values[i] & 1);
      columns[column] = values;
    }
    return columns;
  }

  // Those that were used last come last.
  const kept = new Set();
  async function load(node) {
    const columns = await readColumns(node), positions = new Float32Array(3 * node.count);
    [columns.X, columns.Y, columns.Z].forEach((steps, k) => {
      for (let i = 0; i < node.count; i++) positions[3 * i + k] = steps[i] * stepsM[k];
    });
    const shrink = (name) => (name === "sigma_local" || name === "distance" ? columns[name] : Uint8Array.from(columns[name]));
    node.points = { positions, ...Object.fromEntries(DRAWN.filter((name) => name in columns).map((name) => [name, shrink(name)])) };
    kept.add(node);
  }

  function forgetOthers(shown) {
    for (const node of shown) if (kept.delete(node)) kept.add(node);
    let count = sum([...kept].map((node) => node.count));
    for (const node of kept) {
      if (count <= MOST_KEPT) break;
      count -= node.count;
      node.points = null;
      kept.delete(node);
    }
  }

  // Pixels per metre at a distance of one metre.
  const focalPx = (viewport) => 0.5 * viewport.height * viewport.projectionMatrix[5];

  // Whether a node may have points in a window [left, top, right, bottom] of the screen.
  function isInWindow({ low, high }, { pixelProjectionMatrix: m }, [left, top, right, bottom]) {
    const corners = range(8).map((corner) => {
      const [east, north, up] = range(3).map((k) => ((corner >> k) & 1 ? high[k] : low[k]));
      return [0, 1, 3].map((row) => m[row] * east + m[row + 4] * north + m[row + 8] * up + m[row + 12]);
    });
    const sides = [([x, , w]) => x < left * w, ([x, , w]) => x > right * w, ([, y, w]) => y < top * w, ([, y, w]) => y > bottom * w];
    return !sides.some((isBeyond) => corners.every(isBeyond));
  }

  // The nodes of a view, those with the widest gaps first.
  function select(viewport) {
    const eye = viewport.cameraPosition, screen = [0, 0, viewport.width, viewport.height];
    const awayM = ({ low, high }) => Math.hypot(...eye.map((one, k) => Math.max(low[k] - one, one - high[k], 0)));
    const rate = (node) => ({ node, gapPx: (node.gapM * focalPx(viewport)) / Math.max(awayM(node), node.gapM) });
    const waiting = [rate(root)], shown = [];
    for (let count = 0; waiting.length;) {
      const { node, gapPx } = waiting.sort((a, b) => a.gapPx - b.gapPx).pop();
      if ((count += node.count) > MOST_SHOWN) break;
      shown.push(node);
      if (gapPx > GAP_PX) waiting.push(...node.children.filter((child) => isInWindow(child, viewport, screen)).map(rate));
    }
    forgetOthers(shown);
    return shown;
  }

  // The point of some loaded nodes at a pixel; null if none is near. `widthPx` gives the width of a point by its pixels per metre.
  function pick(shown, viewport, [x, y], widthPx) {
    const m = viewport.pixelProjectionMatrix, around = [x - REACH_PX, y - REACH_PX, x + REACH_PX, y + REACH_PX];
    const wPerM = Math.hypot(m[3], m[7], m[11]);
    let best = null;
    for (const node of shown.filter((one) => isInWindow(one, viewport, around))) {
      const { positions } = node.points;
      for (let row = 0; row < node.count; row++) {
        const east = positions[3 * row], north = positions[3 * row + 1], up = positions[3 * row + 2];
        const w = m[3] * east + m[7] * north + m[11] * up + m[15];
        const right = (m[0] * east + m[4] * north + m[8] * up + m[12]) / w - x;
        if (w <= 0 || Math.abs(right) > REACH_PX) continue;
        const offPx = Math.hypot(right, (m[1] * east + m[5] * north + m[9] * up + m[13]) / w - y);
        if (offPx > REACH_PX) continue;
        const depthM = w / wPerM, missPx = Math.max(offPx - widthPx(focalPx(viewport) / depthM) / 2, 0);
        if (!best || (missPx - best.missPx || depthM - best.depthM) < 0) best = { node, row, depthM, missPx };
      }
    }
    return best;
  }

  // All that is stored of a point, by the names of the columns; with its position and its coordinates.
  async function readPoint({ node, row }) {
    const point = Object.fromEntries(Object.entries(await readColumns(node)).map(([name, values]) => [name, values[row]]));
    const steps = [point.X, point.Y, point.Z];
    return { ...point, position: toPosition(steps), xyz: steps.map((one, k) => cloud.origin[k] + one * cloud.step) };
  }

  return { root, focalPx, select, load, pick, readPoint };
}

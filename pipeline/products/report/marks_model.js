// The marks, the geometry that follows from them, and their file. `data` comes from marks_page.py.

const CHECKPOINT = /^CHK-/i;
const GROUND_SIGMA_M = 1;  // Of a point's height above the map, until two marks give it

// In an album, every point has every photo.
const album = data.album;
const given = data.points.map(point => new Map(point.views.map(view => [view.image, view.mark])));
if (album) for (const point of data.points) Object.assign(point, { views: album.photos, slope: [0, 0] });
const firstMarks = p => data.points[p].views.map(view => given[p].get(view.image) ?? null);

// All that the user can change.
let state = {
  marks: data.points.map((_, p) => firstMarks(p)),
  checkpoints: data.points.map(point => CHECKPOINT.test(point.name)),
  otherRows: data.otherRows,  // Rows of a list that have no crop here; they are saved as they came
};

const counts = mark => Boolean(mark) && mark.state !== "proposed";
const sum = values => values.reduce((a, b) => a + b, 0);
const dot = (a, b) => sum(a.map((value, i) => value * b[i]));
const minus = (a, b) => a.map((value, i) => value - b[i]);
const plus = (a, b) => a.map((value, i) => value + b[i]);
const times = (a, factor) => a.map(value => value * factor);
const distance = (a, b) => Math.hypot(...minus(a, b));

// Gauss-Jordan; the matrices here are positive definite.
function invert(matrix) {
  const rows = matrix.map((row, i) => [...row, ...row.map((_, j) => Number(i === j))]);
  rows.forEach((row, i) => {
    const pivot = row[i];
    for (let j = 0; j < row.length; j++) row[j] /= pivot;
    for (const other of rows) {
      const factor = other === row ? 0 : other[i];
      for (let j = 0; factor && j < row.length; j++) other[j] -= factor * row[j];
    }
  });
  return rows.map(row => row.slice(matrix.length));
}

const inCamera = (view, place) => view.axes.map(axis => dot(axis, minus(place, view.centre)));

// The pixel of a place (east, north, up) in a photo.
function project(view, place) {
  const [x, y, z] = inCamera(view, place);
  const terms = data.powers.map(([i, j]) => (x / z - view.middle[0]) ** i * (y / z - view.middle[1]) ** j);
  return view.lens.map(row => dot(row, terms));
}

// How the pixel moves with a metre to the east, to the north, and up.
function slopes(view, place) {
  const pixel = project(view, place);
  return [[1e-3, 0, 0], [0, 1e-3, 0], [0, 0, 1e-3]].map(
    step => minus(project(view, plus(place, step)), pixel).map(change => 1e3 * change));
}

const groundHeight = (point, place) => point.place[2] + dot(point.slope, minus(place, point.place));

// The place that the marks of a point show; null without marks.
function intersect(p) {
  const point = data.points[p], marks = state.marks[p];
  if (!marks.some(counts)) return null;
  if (album) point.place = guessPlace(p);
  let place = point.place;
  for (let step = 0; step < 6; step++) {
    const rise = [-point.slope[0], -point.slope[1], 1].map(value => value / GROUND_SIGMA_M);
    const rows = [[rise, (groundHeight(point, place) - place[2]) / GROUND_SIGMA_M]];
    point.views.forEach((view, v) => {
      if (!counts(marks[v])) return;
      const change = slopes(view, place), miss = minus(marks[v].pixel, project(view, place));
      for (const axis of [0, 1]) rows.push([change.map(both => both[axis]), miss[axis]]);
    });
    const normal = [0, 1, 2].map(i => [0, 1, 2].map(j => sum(rows.map(([row]) => row[i] * row[j])) + 1e-6 * (i === j)));
    const gradient = [0, 1, 2].map(i => sum(rows.map(([row, miss]) => row[i] * miss)));
    place = plus(place, invert(normal).map(row => dot(row, gradient)));
  }
  return place;
}

// [mean, sigma] at every point, from the values at the other known points; as `_krige` in pattern.py.
function krige(covariance, known, values) {
  const inverse = invert(known.map(i => known.map(j => covariance[i][j])));
  const weights = inverse.map(row => dot(row, values));
  return covariance.map((row, p) => {
    const k = known.indexOf(p), shared = known.map(j => row[j]);
    if (k >= 0) return [values[k] - weights[k] / inverse[k][k], Math.sqrt(1 / inverse[k][k])];
    const explained = dot(shared, inverse.map(other => dot(other, shared)));
    return [dot(shared, weights), Math.sqrt(Math.max(row[p] - explained, 1e-6))];
  });
}

// For each point, where the known ones put it and the sigmas of that; null if no other point is known.
function predictByOffsets(found, known) {
  const offsets = known.map(p => minus(found[p], data.points[p].surveyed));
  const axes = [data.covariance.across, data.covariance.across, data.covariance.up].map(
    (covariance, axis) => krige(covariance, known, offsets.map(offset => offset[axis])));
  return data.points.map((point, p) => {
    const expected = plus(point.surveyed, axes.map(axis => axis[p][0])), sigmas = axes.map(axis => axis[p][1]);
    const place = sigmas[2] > GROUND_SIGMA_M ? [expected[0], expected[1], groundHeight(point, expected)] : expected;
    return { place, sigmas, metres: 1, expected: known.some(other => other !== p) ? expected : null };
  });
}

// For each point: its place, the residuals of its marks, and how far it lies from where the control points put it.
function solve() {
  const found = data.points.map((_, p) => intersect(p));
  const fits = data.points.map((point, p) => {
    const marks = state.marks[p], count = marks.filter(counts).length;
    const residuals = point.views.map(
      (view, v) => count > 1 && counts(marks[v]) ? distance(marks[v].pixel, project(view, found[p])) : null);
    return { count, residuals, agree: residuals.every(px => px < data.mostResidualPx) };
  });
  let known = fits.flatMap((fit, p) => fit.agree && (album ? fit.count > 1 : fit.count && !state.checkpoints[p]) ? [p] : []);
  for (;;) {
    (album ? predictBySimilarity : predictByOffsets)(found, known).forEach(({ place, sigmas, metres, expected }, p) => {
      const off = found[p] && expected && minus(found[p], expected);
      const offSigmas = off ? Math.max(...off.map((value, axis) => Math.abs(value) / sigmas[axis])) : 0;
      Object.assign(fits[p], { place: found[p] || place, sigmas, off: off && times(off, metres), offSigmas });
    });
    // One wrong point must not make its neighbours look wrong.
    const worst = known.reduce((a, b) => fits[a].offSigmas > fits[b].offSigmas ? a : b, known[0]);
    if (known.length < 4 || fits[worst].offSigmas < data.mostSigmas) return fits;
    known = known.filter(p => p !== worst);
  }
}

function pointName(p) {
  const name = data.points[p].name;
  if (state.checkpoints[p] === CHECKPOINT.test(name)) return name;
  return state.checkpoints[p] ? "CHK-" + name : name.replace(CHECKPOINT, "");
}

// Lists round coordinates to different digits; degrees need more of them.
function findPoint(position) {
  const isNear = (a, b, axis) => Math.abs(a - b) < (axis < 2 && Math.abs(a) <= 360 ? 1e-8 : 1e-3);
  return data.points.findIndex(point => point.position.every((cell, i) => isNear(Number(cell), Number(position[i]), i)));
}

// The text of gcp_list.txt; as gcp_file.py.
function formatList() {
  const quote = text => text.includes('"') ? '"' + text.replaceAll('"', '""') + '"' : text;
  const format = (point, name, image, pixel) =>
    [...point.position, ...pixel, quote(image), quote(name), ...point.sigmas].join("\t");
  const rows = data.points.flatMap((point, p) => point.views.flatMap(
    (view, v) => counts(state.marks[p][v]) ? [format(point, pointName(p), view.image, state.marks[p][v].pixel)] : []));
  const others = state.otherRows.map(row => {
    const p = findPoint(row.position);
    return p < 0 ? format(row, row.name, row.image, row.pixel) : format(data.points[p], pointName(p), row.image, row.pixel);
  });
  const unmarked = data.points.flatMap((point, p) => album && rows.length + others.length && !state.marks[p].some(counts)
    ? [[album.unmarked, ...point.position, pointName(p), ...point.sigmas].join("\t")] : []);
  return [...data.head, ...rows, ...others, ...unmarked, ""].join("\n");
}

// The state that a gcp_list.txt with the usual columns gives; throws an Error if it does not belong to this survey.
function parseList(text) {
  const unquote = cell => /^".*"$/.test(cell) ? cell.slice(1, -1).replaceAll('""', '"') : cell;
  const ends = path => "/" + path.replaceAll("\\", "/").replace(/\.[^./]*$/, "").toLowerCase();
  const marks = data.points.map((_, p) => firstMarks(p).map(mark => counts(mark) ? null : mark));
  const next = { marks, checkpoints: [...state.checkpoints], otherRows: [] };
  const lines = text.split(/\r\n|\r|\n/).map((line, k) => [line.trim(), k + 1]).filter(([line]) => /^[^#]/.test(line));
  const words = line => line.toLowerCase().split(/\s+/).join(" "), [crs] = data.head, seen = new Set();
  if (crs && words(lines.shift()?.[0] ?? "") !== words(crs)) throw new Error(`its first line is not ${crs.slice(0, 40)}`);
  let ours = 0;
  for (const [line, number] of lines) {
    const cells = line.split(line.includes("\t") ? / *\t */ : / +/).map(unquote);
    const [image, name = ""] = cells.slice(5), position = cells.slice(0, 3), pixel = cells.slice(3, 5).map(Number);
    if (/^x y z column row image\b/.test(cells.join(" "))) continue;
    if (!image || !cells.slice(0, 5).every(cell => cell && Number.isFinite(Number(cell)))) {
      throw new Error(`line ${number} is not: x y z column row image name`);
    }
    const key = [...position.map(Number), image].join(" ");
    if (seen.has(key)) throw new Error(`line ${number} marks ${name} in ${image} a second time`);
    seen.add(key);
    const p = findPoint(position), plain = name.replace(CHECKPOINT, "");
    if (p < 0 && data.points.some(point => point.name.replace(CHECKPOINT, "") === plain)) {
      throw new Error(`${name} has other coordinates in line ${number}`);
    }
    const v = p < 0 ? -1 : data.points[p].views.findIndex(view => ends(image).endsWith(ends(view.image)));
    if (v < 0) next.otherRows.push({ name, position, image, pixel, sigmas: data.head.length > 1 ? cells.slice(7, 9) : [] });
    else marks[p][v] = { pixel, state: "given" };
    if (p >= 0) next.checkpoints[p] = CHECKPOINT.test(name);
    ours += p >= 0;
  }
  if (!ours) throw new Error("it has no point of this survey");
  return next;
}

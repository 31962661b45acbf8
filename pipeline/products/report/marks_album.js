// The geometry of an album: whole photos of a map on which only the marks place the survey. As loose_maps.py.

const MOST_TILES = 8;
const NEAREST_POINTS = 5;  // Of the map; they give the depth of a mark
const LEVEL_WEIGHT = 0.003;  // Of the map's own vertical; it only decides for points in a row
const LEAST_NOISE = 0.002;  // Of the distances between the points: the map itself is no better

const mean = places => times(places.reduce(plus), 1 / places.length);

// Whether a photo shows a place. Outside the photo, the polynomial of its lens means nothing.
function shows(view, place) {
  if (!place) return false;
  const [x, y, z] = inCamera(view, place);
  if (!(z > 0 && [x, y].every((value, i) => Math.abs(value / z - view.middle[i]) <= view.reach[i]))) return false;
  return project(view, place).every((value, i) => value >= view.box[i] && value < view.box[i] + view.box[i + 2]);
}

// The photos with a mark or a proposal of a point, then those that have its place nearest to their middle.
function bestPhotos(p, place) {
  const marked = [...album.photos.keys()].filter(v => state.marks[p][v]);
  const others = album.photos.flatMap((view, v) => !marked.includes(v) && shows(view, place)
    ? [[distance(project(view, place), times(view.box.slice(2), 0.5)) / view.box[2], v]] : []);
  const room = Math.max(MOST_TILES - marked.length, 2);
  return [...marked, ...others.sort((a, b) => a[0] - b[0]).slice(0, room).map(([, v]) => v)];
}

// The direction of a pixel, with a depth of 1.
function rayOf(view, pixel) {
  const direction = xy => [0, 1, 2].map(i => dot(view.axes.map(axis => axis[i]), [...xy, 1]));
  const at = xy => project(view, plus(view.centre, direction(xy)));
  let xy = view.middle;
  for (let step = 0; step < 8; step++) {
    const here = at(xy), miss = minus(pixel, here);
    const [[a, c], [b, d]] = [[1e-4, 0], [0, 1e-4]].map(by => times(minus(at(plus(xy, by)), here), 1e4));
    xy = plus(xy, times([d * miss[0] - b * miss[1], a * miss[1] - c * miss[0]], 1 / (a * d - b * c)));
  }
  return direction(xy);
}

// Where the ray of a point's first mark meets the map.
const guesses = new Map();
function guessPlace(p) {
  const v = state.marks[p].findIndex(counts), view = album.photos[v], pixel = state.marks[p][v].pixel, key = `${v} ${pixel}`;
  if (!guesses.has(key)) {
    const ray = rayOf(view, pixel), aways = album.cloud.map(place => minus(place, view.centre));
    const near = aways.map(away => [dot(away, ray) / Math.hypot(...away), dot(away, ray) / dot(ray, ray)])
      .sort((a, b) => b[0] - a[0]).slice(0, NEAREST_POINTS).map(([, depth]) => depth).sort((a, b) => a - b);
    guesses.set(key, plus(view.centre, times(ray, near[near.length >> 1])));
  }
  return guesses.get(key);
}

// Places along the ray of a point's first mark, from half to twice as far as its place.
function sightLine(p, place) {
  const centre = album.photos[state.marks[p].findIndex(counts)].centre;
  return Array.from({ length: 81 }, (_, k) => plus(centre, times(minus(place, centre), 2 ** (k / 40 - 1))));
}

// The rotation that fits the sums of products of two sets of vectors. Source: Horn, JOSA A 4 (1987).
function bestRotation([[xx, xy, xz], [yx, yy, yz], [zx, zy, zz]]) {
  let form = [
    [xx + yy + zz, yz - zy, zx - xz, xy - yx], [yz - zy, xx - yy - zz, xy + yx, zx + xz],
    [zx - xz, xy + yx, yy - xx - zz, yz + zy], [xy - yx, zx + xz, yz + zy, zz - xx - yy],
  ];
  // Powers of the shifted matrix keep only the eigenvector of its largest eigenvalue.
  const size = Math.hypot(...form.flat());
  form = form.map((row, i) => row.map((value, j) => value / size + (i === j)));
  for (let step = 0; step < 30; step++) {
    const square = sum(form.map(row => dot(row, row)));
    form = form.map(row => form.map(other => dot(row, other) / square));
  }
  const longest = form.reduce((a, b) => dot(a, a) > dot(b, b) ? a : b), [w, x, y, z] = times(longest, 1 / Math.hypot(...longest));
  return [
    [1 - 2 * (y * y + z * z), 2 * (x * y - w * z), 2 * (x * z + w * y)],
    [2 * (x * y + w * z), 1 - 2 * (x * x + z * z), 2 * (y * z - w * x)],
    [2 * (x * z - w * y), 2 * (y * z + w * x), 1 - 2 * (x * x + y * y)],
  ];
}

// The similarity from the survey to the found places of some points, as a function that predicts a point; or null.
function fitSimilarity(found, rows) {
  if (rows.length < album.fewestMarked) return null;
  const sets = [rows.map(p => data.points[p].surveyed), rows.map(p => found[p])], middles = sets.map(mean);
  const [from, to] = sets.map((set, k) => set.map(place => minus(place, middles[k])));
  const [fromSize, toSize] = [from, to].map(set => Math.hypot(...set.flat())), scale = toSize / fromSize;
  const rotation = bestRotation([0, 1, 2].map(i => [0, 1, 2].map(
    j => sum(from.map((one, k) => one[i] * to[k][j])) + (i + j === 4) * LEVEL_WEIGHT * fromSize * toSize)));
  const turn = away => rotation.map(row => scale * dot(row, away)), spread = toSize / Math.sqrt(rows.length);
  const misfit = Math.hypot(...from.flatMap((one, k) => minus(turn(one), to[k]))) / Math.sqrt(rows.length - 2);
  if (!(misfit < album.mostMisfit * spread && rotation[2][2] > album.upsideDown)) return null;
  const noise = Math.hypot(misfit / Math.SQRT2, LEAST_NOISE * spread) * Math.sqrt((rows.length - 1) / (rows.length - 2));
  return p => {
    const away = minus(data.points[p].surveyed, middles[0]), sigma = noise * Math.hypot(1, Math.hypot(...away) / fromSize);
    const place = plus(middles[1], turn(away));
    return { place, expected: place, sigmas: [sigma, sigma, 2 * sigma], metres: 1 / scale };
  };
}

// As `predictByOffsets`. A known point is predicted by the others, if they are enough.
function predictBySimilarity(found, known) {
  const all = fitSimilarity(found, known);
  return data.points.map((_, p) => {
    const predict = known.includes(p) ? fitSimilarity(found, known.filter(other => other !== p)) : all;
    return predict?.(p) ?? { place: null, sigmas: all?.(p).sigmas, expected: null };
  });
}

// The volume in an outline, by the method of pipeline/products/measuring/volume.py and bases.py, which give the reasons for its
// numbers. tests/products/report/test_web_map.py compares both.
"use strict";

const measureVolume = (() => {
  const { range, sum, least, most, clip, mean, squares, quantile, median, sortedBy, distance, between, middle } = Geometry;
  const { bounds, edges, area, contains, distanceToEdge, neighbours, fitPlane, triangulate, hilbertIndex } = Geometry;
  const SECTORS = 8, GROUPS = 10, NEIGHBOURS = 10, UNEVEN_M = 0.1, STEEPEST_PILE = 1.2, MOST_MISSING = 0.05, TIE_SHARE = 0.001;
  const PARTS = [0, 1, 1]; // cut and fill among net, cut and fill
  const TOO_FEW = "The map has too few points in this outline, or on the ground around it that is in no other outline.";

  const BESIDE = "Over a quarter of this outline lies where the map has no heights.", MOST_UNKNOWN = 0.25, TRIED = 32;

  const jackknife = (values) => (squares(values) * (values.length - 1)) / values.length;
  const minus = (a, b) => a.map((value, i) => value - b[i]);
  const lacks = (values) => values.filter(Number.isNaN).length >= MOST_MISSING * values.length;

  function fitMost(points) {
    let plane, weights;
    for (let round = 0; round < 10; round++) {
      plane = fitPlane(points, weights);
      const off = points.map((point) => Math.abs(point[2] - plane.at(point))), usual = Math.max(median(off), 1e-9);
      weights = off.map((one) => 1 / Math.max(1, one / usual / 1.5));
    }
    return plane;
  }

  // The draws of NumPy's `default_rng(0)`: PCG64 (O'Neill). On rough ground, other draws can choose another plane.
  function seededDraws() {
    let state = 35399562948360463058890781895381311971n, halves = [];
    const next = () => {
      if (!halves.length) {
        state = BigInt.asUintN(128, state * 0x2360ed051fc65da44385df649fccf645n + 87136372517582989555478159403783844777n);
        const mixed = BigInt.asUintN(64, (state >> 64n) ^ state), word = ((mixed << 64n) | mixed) >> (state >> 122n);
        halves = [word >> 32n, word].map((half) => Number(BigInt.asUintN(32, half)));
      }
      return halves.pop();
    };
    const shuffled = ([...items]) => {
      for (let i = items.length - 1; i > 0;) {
        const j = next() & (-1 >>> Math.clz32(i));
        if (j <= i) [items[i], items[j], i] = [items[j], items[i], i - 1];
      }
      return items;
    };
    return { below: (count) => Math.floor((next() / 2 ** 32) * count), shuffled };
  }

  // The points on the plane that most of them share, unless the others lie beyond no step.
  function findMain(points) {
    const draws = seededDraws(), triples = range(200).map(() => range(3).map(() => points[draws.below(points.length)]));
    const sample = draws.shuffled(points).slice(0, 500), share = 0.4 + (0.6 * 3) / sample.length;
    // Three points on one line give no plane.
    const trials = triples.filter((one) => area([one]) > 1e-6).map((one) => fitPlane(one));
    if (!trials.length) return points;
    const misfit = (plane) => quantile(sample.map((point) => Math.abs(point[2] - plane.at(point))), share);
    const [best] = sortedBy(trials, misfit), limit = Math.max(8 * misfit(best), 0.05), off = (point) => point[2] - best.at(point);
    const main = points.filter((point) => Math.abs(off(point)) <= limit), nearest = neighbours(main);
    const pairs = points.filter((point) => Math.abs(off(point)) > limit).map((point) => [point, ...nearest(point)]);
    const edge = sortedBy(pairs, (pair) => distance(...pair)).slice(0, Math.ceil(0.15 * pairs.length));
    return edge.filter(([a, b]) => Math.abs(off(a) - off(b)) > 0.7 * distance(a, b)).length >= 0.5 * edge.length ? main : points;
  }

  function findGround(inner, points) {
    const main = findMain(points), plane = fitMost(main), [x, y] = middle(inner), off = (point) => point[2] - plane.at(point);
    const bearing = (point) => (Math.atan2(point[0] - x, point[1] - y) / (2 * Math.PI) + 1) % 1;
    const sector = (point) => Math.floor(bearing(point) * SECTORS) % SECTORS;
    const sectors = range(SECTORS).map((number) => main.filter((point) => sector(point) === number));
    const round = sortedBy(points, bearing).map(off), patches = [];
    for (let left = Math.min(16, Math.floor(points.length / 3)); left; left--) patches.push(round.splice(0, Math.ceil(round.length / left)));
    const levels = patches.map(median), noise = median(patches.map((one) => Math.sqrt(squares(one) / (one.length - 1) / one.length)));
    const [low, high] = [-quantile(levels, 0.15), quantile(levels, 0.85)].map((one) => Math.max(one - 3 * noise, 0));
    return { inner, points, main, plane, off, sectors, low, high };
  }

  // Heights of the ground at some places, and their sigmas.
  function groundAt({ inner, points, main, plane, off }, places) {
    const count = Math.min(NEIGHBOURS, main.length), [inAll, inMain, inInner] = [points, main, inner].map(neighbours);
    const fits = places.map((place) => {
      const within = median(inInner(place, NEIGHBOURS).map(off)), any = inAll(place, count);
      const near = (Math.abs(within) < Math.abs(within - mean(any.map(off))) ? inMain(place, count) : any).map((p) => [p[0], p[1], off(p)]);
      const fit = fitPlane(near), offs = near.map((point) => point[2]);
      return { place, fit, offs, variance: sum(near.map((point) => (point[2] - fit.at(point)) ** 2)) / Math.max(count - 3, 1) };
    });
    const noise = Math.max(quantile(fits.map((one) => one.variance), 0.25), 1e-12);
    return fits.map(({ place, fit, offs, variance }) => {
      const bend = Math.max(variance - 2 * noise, 0);
      const height = bend > UNEVEN_M ** 2 ? clip(fit.at(place), least(offs), most(offs)) : fit.at(place);
      return { place, height: height + plane.at(place), sigma: Math.sqrt(Math.max(variance, noise) * fit.leverage(place) + bend) };
    });
  }

  // Each base gives its heights under the cells, the sigma that they share, and variants without a part of the ground.
  const BASES = {
    plane(ground, cells) {
      const planes = range(SECTORS).map((number) => fitMost(ground.sectors.filter((_, k) => k !== number).flat()));
      const variants = planes.map((plane) => cells.map(plane.at));
      return { heights: cells.map(ground.plane.at), variants, sigma: ground.low > UNEVEN_M ? ground.low : 0 };
    },
    outline(ground, cells, rings) {
      const [x, y] = middle(cells), places = sortedBy(rings.flat(), (point) => Math.atan2(point[0] - x, point[1] - y));
      const corners = groundAt(ground, places), triangles = triangulate(places);
      const share = (number) => corners.map((one, i) => (Math.floor((i * SECTORS) / corners.length) === number ? one.sigma : 0));
      const sigma = Math.hypot(...range(SECTORS).map((number) => mean(triangles.interpolate(cells, share(number)))));
      return { heights: triangles.interpolate(cells, corners.map((one) => one.height)), sigma };
    },
    lowest(ground, cells, [ring], tilt) {
      const step = sum(edges(ring).map((edge) => distance(...edge))) / 48;
      const rim = groundAt(ground, edges(ring).flatMap(([a, b]) =>
        range(Math.ceil(distance(a, b) / step)).map((i, _, all) => between(a, b, i / all.length))));
      const limit = least(rim.map((one) => one.height + 2 * one.sigma)), low = rim.filter((one) => one.height <= limit);
      const usual = (of) => sum(low.map((one) => of(one) / one.sigma ** 2)) / sum(low.map((one) => one.sigma ** -2));
      const level = usual((one) => one.height), lever = distance([0, 1].map((k) => usual((one) => one.place[k])), middle(cells));
      const spread = Math.sqrt(usual((one) => (one.height - level) ** 2));
      return { heights: cells.map(() => level), sigma: Math.hypot(usual((one) => one.sigma), spread, tilt * lever) };
    },
  };

  // The surface as one mean point [x, y, z, own sigma, sigma of gaps] per larger cell.
  async function averageCells(site, rings, box) {
    const boxArea = (box[2] - box[0]) * (box[3] - box[1]), sums = new Map();
    const edge = clip(0.5 * site.errors.correlation, Math.sqrt(boxArea / 20000), Math.sqrt(boxArea / 2000));
    const left = Math.floor(box[0] / edge), top = Math.ceil(box[3] / edge);
    const number = ([x, y]) => Math.floor(top - y / edge) * 65536 + Math.floor(x / edge - left);
    let seen = 0;
    await Data.eachCell(site.heights, box, ({ x, y, height, own, gap, isKnown, isMeasured }) => {
      const isInside = contains(rings, [x, y]), at = number([x, y]);
      seen += isInside && isKnown && !gap;
      if (!(isMeasured || (isKnown && isInside)) || y > top * edge || x < left * edge) return;
      if (!sums.has(at)) sums.set(at, [0, 0, 0, 0, 0, 0]);
      const all = sums.get(at);
      [x, y, height / site.metres_per_unit[2], own, gap, 1].forEach((value, k) => { all[k] += value; });
    });
    const points = sortedBy([...sums], ([at]) => hilbertIndex(Math.floor(at / 65536), at % 65536))
      .map(([at, all]) => {
        const [x, y, ...rest] = all.slice(0, 5).map((value) => value / all[5]);
        const angle = (Math.floor(at / 65536) + 1) ** 2 * ((at % 65536) + 2);
        return [x + TIE_SHARE * edge * Math.cos(angle), y + TIE_SHARE * edge * Math.sin(angle), ...rest];
      });
    const gapAt = (place) => { const all = sums.get(number(place)); return all ? all[4] / all[5] : 0; };
    return { points, gapAt, gapShare: 1 - (seen * site.heights.cell ** 2) / area(rings) };
  }

  // Of an outline, tried on a grid over its box.
  async function findUnknownShare(site, rings) {
    const [west, south, east, north] = bounds(rings[0]), shares = range(TRIED).map((k) => (k + 0.5) / TRIED);
    const places = shares.flatMap((v) => shares.map((u) => [west + u * (east - west), south + v * (north - south)]));
    const unknown = [];
    for (const place of places.filter((one) => contains(rings, one))) unknown.push(Number(!(await Data.cellAt(site.heights, place))?.isKnown));
    return mean(unknown);
  }

  // Sigmas of the cells under steep or wide triangles.
  function unseenErrors(points, triangles, cells) {
    const longest = (corners) => most(edges(corners).map(([a, b]) => distance(points[a], points[b])));
    const usual = median(triangles.list().map(longest));
    return cells.map((cell) => {
      const found = triangles.around(cell);
      if (!found) return 0;
      const corners = found.map((i) => points[i]), heights = corners.map((corner) => corner[2]);
      const share = longest(found) > 4 * usual ? 0.5 : (Math.hypot(...fitPlane(corners).slope) > STEEPEST_PILE) / Math.sqrt(12);
      return share * (most(heights) - least(heights));
    });
  }

  function doubtBase(base, ground, cells, below, above) {
    if (!ground) {
      const gap = quantile(above.map(Math.abs), 0);
      return gap > 10 && `The base is at least ${Units.length(gap)} from the surface. Check that its height has the datum of the map.`;
    }
    const thickness = mean(above.map(Math.abs)), limit = Math.max(UNEVEN_M, 0.1 * thickness);
    if (base === "plane") {
      return Math.max(ground.low, ground.high) > limit && "The ground around it is not one plane. " +
        "On a level floor with walls, choose the lowest place as base; on uneven ground, the corners.";
    }
    const off = quantile(minus(below, cells.map(ground.plane.at)).map(Math.abs), 1);
    return base === "outline" && ground.main.length < ground.points.length && (ground.low > limit || off > Math.max(UNEVEN_M, thickness)) &&
      "The ground around it has a step, and a corner may be on a wall or a tree.";
  }

  // `base` is a key of BASES, or a height in the CRS. `others` are all polygons of the map.
  // Gives m3 for net, cut and fill, their sigmas, and warnings; or the problem.
  return async (site, rings, base, others) => {
    const { metres_per_unit: metres, errors } = site, [west, south, east, north] = bounds(rings[0]), needsGround = base in BASES;
    const width = Math.max(0.2 * Math.sqrt((east - west) * (north - south)), 1 / metres[0]);
    const box = [west - width, south - width, east + width, north + width];
    if (await findUnknownShare(site, rings) > MOST_UNKNOWN) return { problem: BESIDE };
    const dense = site.points ? null : await averageCells(site, rings, box);
    const sides = rings.flatMap(edges), covers = (other) =>
      rings[0].every((corner) => contains(other, corner)) && !Geometry.crosses([...other, rings[0]]);
    const beside = others.filter((other) => other !== rings && !covers(other));
    const isGround = (point) => sides.some((side) => distanceToEdge(side, point) <= width) && !beside.some((one) => contains(one, point));
    const toMetres = ([x, y, z, own, gap]) => [(x - west) * metres[0], (y - south) * metres[1], z * metres[2], own, gap];
    const used = (dense?.points ?? await Data.pointsIn(site.points, box)).filter((p) => contains(rings, p) || !needsGround || isGround(p));
    const inside = used.map((point) => contains(rings, point)), points = used.map(toMetres), local = rings.map((ring) => ring.map(toMetres));
    const inner = points.filter((_, i) => inside[i]), outer = points.filter((_, i) => !inside[i]);
    if (inner.length < 6 || (needsGround && outer.length < 12)) return { problem: TOO_FEW };

    const size = toMetres([east, north]).slice(0, 2), areaM2 = area(local);
    const wanted = Math.max(areaM2 / clip(10 * inner.length, 1000, 20000), (size[0] * size[1]) / 2e6);
    const counts = size.map((length) => Math.ceil(length / Math.sqrt(wanted))), [dx, dy] = size.map((length, k) => length / counts[k]);
    const cells = range(counts[1]).flatMap((row) => range(counts[0]).map((column) => [(column + 0.5) * dx, (row + 0.5) * dy]))
      .filter((cell) => contains(local, cell));
    const volumes = (above) => [above, above.map((one) => Math.max(one, 0)), above.map((one) => Math.max(-one, 0))]
      .map((part) => mean(part) * cells.length * dx * dy);
    const nearestInner = neighbours(inner), withoutWalls = points.map((point, i) => {
      const [near] = inside[i] ? [point] : nearestInner(point);
      return point[2] - near[2] > STEEPEST_PILE * distance(point, near) + 0.3 ? near[2] : point[2];
    });
    const triangles = triangulate(points), heights = triangles.interpolate(cells, withoutWalls);
    const ground = needsGround ? findGround(inner, outer) : null, patches = ground?.sectors.filter((one) => one.length) ?? [];
    if (lacks(heights) || (ground && patches.length < 2)) return { problem: TOO_FEW };

    let below;
    if (ground) below = BASES[base](ground, cells, local, errors.tilt);
    else {
      const shared = [], { slope } = fitPlane(cells.map((cell, i) => [...cell, heights[i]]).filter((one) => Number.isFinite(one[2])));
      await Data.eachCell(site.heights, [west, south, east, north], (cell) => { if (shared.length < 1e6) shared.push(cell.shared); });
      below = { heights: cells.map(() => base * metres[2]), sigma: Math.hypot(median(shared), ...slope.map((one, k) => one * errors.place_m[k])) };
    }
    const above = minus(heights, below.heights), found = volumes(above);
    if (lacks(above)) return { problem: TOO_FEW };

    let unseen = unseenErrors(points, triangles, cells), sharedM = 0;
    if (dense) {
      unseen = unseen.map((one, i) => Math.max(one, dense.gapAt([cells[i][0] / metres[0] + west, cells[i][1] / metres[1] + south])));
      const own = median(inner.filter((point) => !point[4]).map((point) => point[3])) || 0;
      const ofPatches = Math.sqrt(sum(patches.map((one) => median(one.map(ground.off)) ** 2)) / Math.max(patches.length - 3, 1));
      sharedM = Math.max(own * Math.min(1, (2 * errors.correlation_m) / Math.sqrt(areaM2)), ofPatches);
    }
    const surfaces = range(GROUPS).map((number) => {
      const isKept = (_, i) => !inside[i] || i % GROUPS !== number;
      return triangulate(points.filter(isKept)).interpolate(cells, withoutWalls.filter(isKept));
    });
    const fewer = surfaces.map((one) => volumes(minus(one, below.heights)));
    const variants = (below.variants ?? []).map((one) => volumes(minus(heights, one)));
    const shifted = [unseen, cells.map(() => Math.hypot(below.sigma, sharedM))]
      .map((shift) => [-1, 1].map((sign) => volumes(above.map((one, i) => one + sign * shift[i]))));
    const lost = PARTS.map((part, k) => part * (GROUPS - 1) * (found[k] - mean(fewer.map((one) => one[k]))));
    const noise = Math.max(Math.sqrt(median(cells.map((_, i) => jackknife(surfaces.map((one) => one[i]))))), 1e-9);
    const [ofNoise] = volumes(above.map((one) => (noise / Math.sqrt(Math.PI)) * Math.exp(-0.5 * (one / noise) ** 2)));
    const excess = Math.min(ofNoise - Math.max(Math.min(lost[1], lost[2]), 0), found[1], found[2]);
    const values = found.map((one, k) => one - PARTS[k] * excess);
    const sigmas = values.map((value, k) => Math.sqrt(sum([
      ...[fewer, variants].filter((all) => all.length).map((all) => jackknife(all.map((one) => one[k]))),
      ...shifted.map((both) => most(both.map((one) => (one[k] - found[k]) ** 2))),
      lost[k] ** 2, PARTS[k] * (0.5 * ofNoise) ** 2, value ** 2 * ((3 * errors.map) ** 2 + errors.heights ** 2),
    ])));
    const filled = dense?.gapShare > 0.25 && `${Math.round(100 * dense.gapShare)} % of it is filled, not measured.`;
    return { values, sigmas, warnings: [doubtBase(base, ground, cells, below.heights, above), filled].filter(Boolean) };
  };
})();

// Statistics, polygons and triangles. A point is [x, y] or [x, y, z]; a polygon is its outline, then its holes.
"use strict";

const Geometry = (() => {
  const range = (count) => Array.from({ length: count }, (_, i) => i);
  const sum = (values) => values.reduce((a, b) => a + b, 0);
  const least = (values) => values.reduce((a, b) => Math.min(a, b), Infinity);
  const most = (values) => values.reduce((a, b) => Math.max(a, b), -Infinity);
  const clip = (value, low, high) => Math.min(Math.max(value, low), high);
  // Means and quantiles leave out NaN.
  const mean = (values) => { const known = values.filter(Number.isFinite); return sum(known) / known.length; };
  const squares = (values) => { const usual = mean(values); return sum(values.map((value) => (value - usual) ** 2)); };
  const quantile = (values, share) => {
    const sorted = Float64Array.from(values.filter(Number.isFinite)).sort(), at = share * (sorted.length - 1);
    return sorted[Math.floor(at)] + (at % 1) * (sorted[Math.ceil(at)] - sorted[Math.floor(at)]);
  };
  const median = (values) => quantile(values, 0.5);
  const sortedBy = (items, key) => items.map((item) => [key(item), item]).sort((a, b) => a[0] - b[0]).map((one) => one[1]);

  const distance = (a, b) => Math.sqrt((a[0] - b[0]) ** 2 + (a[1] - b[1]) ** 2);
  const between = (a, b, share) => [a[0] + share * (b[0] - a[0]), a[1] + share * (b[1] - a[1])];
  const turn = (a, b, c) => (b[0] - a[0]) * (c[1] - a[1]) - (b[1] - a[1]) * (c[0] - a[0]);
  const middle = (points) => [0, 1].map((k) => mean(points.map((point) => point[k])));
  const bounds = (points) => [least, most].flatMap((end) => [0, 1].map((k) => end(points.map((point) => point[k]))));
  const edges = (ring) => ring.map((corner, i) => [corner, ring[(i + 1) % ring.length]]);
  const signedArea = (ring) => sum(edges(ring).map(([a, b]) => turn(ring[0], a, b))) / 2;
  const area = (rings) => sum(rings.map((ring, i) => Math.abs(signedArea(ring)) * (i ? -1 : 1)));

  function contains(rings, [x, y]) {
    let inside = false;
    for (const ring of rings) for (let i = 0, a = ring.at(-1); i < ring.length; a = ring[i++]) {
      const b = ring[i];
      if (a[1] > y !== b[1] > y && x < a[0] + ((y - a[1]) / (b[1] - a[1])) * (b[0] - a[0])) inside = !inside;
    }
    return inside;
  }

  // A place well inside a polygon: the middle of its widest part on one of a few lines from west to east.
  function findInside(rings) {
    const [, south, , north] = bounds(rings[0]);
    const spans = [0.5, 0.3, 0.7].flatMap((share, rank) => {
      const y = south + share * (north - south), crossed = rings.flatMap(edges).filter(([a, b]) => a[1] > y !== b[1] > y);
      const xs = crossed.map(([a, b]) => between(a, b, (y - a[1]) / (b[1] - a[1]))[0]).sort((a, b) => a - b);
      // The middle line wins unless another is twice as wide.
      return range(xs.length / 2).map((k) => ({ width: (xs[2 * k + 1] - xs[2 * k]) / (rank ? 2 : 1), at: [(xs[2 * k] + xs[2 * k + 1]) / 2, y] }));
    });
    return sortedBy(spans, ({ width }) => -width)[0].at;
  }

  function distanceToEdge([a, b], point) {
    const along = ((point[0] - a[0]) * (b[0] - a[0]) + (point[1] - a[1]) * (b[1] - a[1])) / distance(a, b) ** 2;
    return distance(point, between(a, b, clip(along || 0, 0, 1)));
  }

  const crosses = (rings) => rings.flatMap(edges).some(([a, b], i, all) =>
    all.slice(i + 1).some(([c, d]) => turn(a, b, c) * turn(a, b, d) < 0 && turn(c, d, a) * turn(c, d, b) < 0));

  // A function that gives the `count` nearest of these points.
  function neighbours(points) {
    const sorted = sortedBy(points, (point) => point[0]);
    return (place, count = 1) => {
      let low = 0;
      for (let high = sorted.length; low < high;) {
        const half = (low + high) >> 1;
        if (sorted[half][0] < place[0]) low = half + 1; else high = half;
      }
      const best = [], reach = () => (best.length < count ? Infinity : best[count - 1][0]);
      for (const step of [1, -1]) {
        for (let i = step > 0 ? low : low - 1; i >= 0 && i < sorted.length && Math.abs(sorted[i][0] - place[0]) < reach(); i += step) {
          const away = distance(sorted[i], place);
          if (away < reach()) { best.push([away, sorted[i]]); best.sort((a, b) => a[0] - b[0]).splice(count); }
        }
      }
      return best.map((one) => one[1]);
    };
  }

  // The plane through points, by weighted least squares. `leverage` is the variance of its height at a place.
  function fitPlane(points, weights = points.map(() => 1)) {
    const total = sum(weights), moment = (term) => points.reduce((all, point, i) => all + weights[i] * term(point), 0);
    const [x, y, z] = [0, 1, 2].map((k) => moment((point) => point[k]) / total), centre = [x, y, z];
    const product = (j, k) => moment((point) => (point[j] - centre[j]) * (point[k] - centre[k]));
    // Points on one line give no slope across it.
    const xx = product(0, 0) + 1e-9, yy = product(1, 1) + 1e-9, xy = product(0, 1), xz = product(0, 2), yz = product(1, 2);
    const det = xx * yy - xy * xy, slope = [(xz * yy - yz * xy) / det, (yz * xx - xz * xy) / det];
    return {
      slope, at: (p) => z + slope[0] * (p[0] - x) + slope[1] * (p[1] - y),
      leverage: (p) => 1 / total + (yy * (p[0] - x) ** 2 - 2 * xy * (p[0] - x) * (p[1] - y) + xx * (p[1] - y) ** 2) / det,
    };
  }

  // Delaunay's triangles, by inserting one point after the other (Bowyer, Watson).
  function triangulate(points) {
    const n = points.length, [west, south, east, north] = bounds(points), far = 1e4 * (east - west + north - south + 1);
    // A micrometre apart, no points of a grid lie on one line or one circle.
    const all = points.map(([x, y], i) => [x + 1e-6 * Math.sin(i * i + 1), y + 1e-6 * Math.sin(3 * i * i + 2)]);
    all.push([west - far, south - far], [west + far, south - far], [west, south + far]);
    // The third corner of the triangle on the left of each edge.
    const third = new Map(), key = (a, b) => a * (n + 3) + b;
    let last;
    const add = (a, b, c) => { third.set(key(a, b), c).set(key(b, c), a).set(key(c, a), b); last = [a, b, c]; };
    const remove = (a, b, c) => { third.delete(key(a, b)); third.delete(key(b, c)); third.delete(key(c, a)); };
    const walk = (place) => {
      for (let steps = 0; steps < 2 * n + 9; steps++) {
        const k = [0, 1, 2].findIndex((i) => turn(all[last[i]], all[last[(i + 1) % 3]], place) < 0);
        if (k < 0) break;
        const a = last[(k + 1) % 3], b = last[k];
        last = [a, b, third.get(key(a, b))];
      }
      return last;
    };
    const inCircle = (a, b, c, d) =>
      distance(a, b) ** 2 * turn(a, c, d) + distance(a, c) ** 2 * turn(a, d, b) + distance(a, d) ** 2 * turn(a, b, c) < 0;
    add(n, n + 1, n + 2);
    for (let u = 0; u < n; u++) {
      const corners = walk(all[u]), open = edges(corners);
      remove(...corners);
      while (open.length) {
        const [v, w] = open.pop(), x = third.get(key(w, v));
        if (x !== undefined && inCircle(all[u], all[v], all[w], all[x])) {
          remove(w, v, x);
          open.push([v, x], [x, w]);
        } else add(u, v, w);
      }
    }
    // The numbers of the corners around a place; null outside all triangles.
    const around = (place) => (most(walk(place)) < n ? last : null);
    return {
      around,
      list: () => [...third].map(([edge, c]) => [Math.floor(edge / (n + 3)), edge % (n + 3), c])
        .filter(([a, b, c]) => a < b && a < c && b < n && c < n),
      interpolate: (places, values) => places.map((place) => {
        const found = around(place);
        if (!found) return NaN;
        const [a, b, c] = found.map((i) => all[i]), [p, q, r] = found.map((i) => values[i]);
        return (p * turn(place, b, c) + q * turn(a, place, c) + r * turn(a, b, place)) / turn(a, b, c);
      }),
    };
  }

  // The distance along Hilbert's curve through a square of 2^16 by 2^16 cells.
  function hilbertIndex(x, y) {
    let index = 0;
    for (let side = 1 << 15; side; side >>= 1) {
      const right = x & side ? 1 : 0, upper = y & side ? 1 : 0;
      index += side * side * ((3 * right) ^ upper);
      [x, y] = [x, y].map((one) => (right && !upper ? ~one : one) & (side - 1));
      if (!upper) [x, y] = [y, x];
    }
    return index;
  }

  return {
    range, sum, least, most, clip, mean, squares, quantile, median, sortedBy, distance, between, middle, bounds, edges,
    signedArea, area, contains, findInside, distanceToEdge, crosses, neighbours, fitPlane, triangulate, hilbertIndex,
  };
})();

// The distance between two points of the cloud, with its sigma. A point has the columns of web_cloud.py, and its position.
"use strict";

const Offsets = (() => {
  // Across its ray, a point is as good as this share of a pixel.
  const PIXEL_SHARE = 0.25;
  // Two shared sigmas that differ show a part of the error that does not cancel. The whole of it is so many times as large.
  // Both numbers were set on rendered flights; benchmarks/simulated/web_distances.py tries them on others.
  const UNSEEN_FACTOR = 3;
  const dot = (a, b) => a[0] * b[0] + a[1] * b[1] + a[2] * b[2];
  const toUnit = (vector) => (vector.some(Boolean) ? vector.map((one) => one / Math.hypot(...vector)) : [1, 0, 0]);

  // The sigmas of a point along a direction, m: its own, which lies mostly along its ray, and that of poses and lenses.
  function splitSigma(point, direction, stepM) {
    const ray = toUnit([point.ray_x, point.ray_y, point.ray_z]), whole = [point.sigma_x, point.sigma_y, point.sigma_z];
    // The height tells little about a level ray; the whole error limits it.
    const onRay = Math.min(point.sigma_local / Math.max(Math.abs(ray[2]), 1e-6), dot(whole, ray.map(Math.abs)));
    const cosine = dot(ray, direction), across = PIXEL_SHARE * point.pixel * Math.sqrt(Math.max(1 - cosine ** 2, 0));
    const sharedSquare = Math.hypot(...whole.map((one, k) => one * direction[k])) ** 2 - (onRay * cosine) ** 2;
    return { own: stepM * Math.hypot(onRay * cosine, across), shared: stepM * Math.sqrt(Math.max(sharedSquare, 0)) };
  }

  // A shift of the map cancels; its scale and its tilt do not.
  function findSigma(ends, offset, direction, { cloud, errors }) {
    const [a, b] = ends.map((point) => splitSigma(point, direction, 1 / cloud.steps_per_m)), [east, north, up] = offset;
    // Points of weakly tied photos have larger sigmas than their neighbours. At most the smaller one is common to both.
    const unequal = Math.min(UNSEEN_FACTOR * Math.abs(a.shared - b.shared), Math.sqrt(Math.abs(a.shared ** 2 - b.shared ** 2)));
    const tiltLever = Math.hypot(north * direction[2] - up * direction[1], up * direction[0] - east * direction[2]);
    const ofMap = [errors.map * dot(offset, direction), errors.heights * up * direction[2], errors.tilt * tiltLever];
    return Math.hypot(a.own, b.own, unequal, ...ofMap);
  }

  // Three lengths in metres. Their sigmas are null if the flight has none.
  function measure(ends, flight) {
    const offset = ends[1].position.map((one, k) => one - ends[0].position[k]);
    const directions = { Distance: toUnit(offset), "Horizontal length": toUnit([offset[0], offset[1], 0]), Rise: [0, 0, 1] };
    return Object.entries(directions).map(([name, direction]) => ({
      name, valueM: dot(offset, direction), sigmaM: flight.has_sigmas && flight.errors ? findSigma(ends, offset, direction, flight) : null,
    }));
  }

  return { measure };
})();

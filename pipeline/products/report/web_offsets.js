// The distance between two points of the cloud, with its sigma. A point has the columns of web_cloud.py, and its position.
"use strict";

const Offsets = (() => {
  // Across its ray, a point is as good as this share of a pixel. benchmarks/simulated/web_distances.py tries it.
  const PIXEL_SHARE = 0.25;
  const dot = (a, b) => a[0] * b[0] + a[1] * b[1] + a[2] * b[2];
  const toUnit = (vector) => (vector.some(Boolean) ? vector.map((one) => one / Math.hypot(...vector)) : [1, 0, 0]);

  // The sigma of a point along a direction, from a part of the sigma of its height. Such an error lies mostly along its ray.
  function alongRay(point, heightSigma, direction) {
    const ray = toUnit([point.ray_x, point.ray_y, point.ray_z]), whole = [point.sigma_x, point.sigma_y, point.sigma_z];
    // The height tells little about a level ray; the whole error limits it.
    const onRay = Math.min(heightSigma / Math.max(Math.abs(ray[2]), 1e-6), dot(whole, ray.map(Math.abs)));
    const cosine = dot(ray, direction), across = PIXEL_SHARE * point.pixel * Math.sqrt(Math.max(1 - cosine ** 2, 0));
    return Math.hypot(onRay * cosine, across);
  }

  // The sigmas of two points' heights, without what both share.
  function findHeightSigmas(ends) {
    const ofPoses = ends.map((point) => Math.max(point.sigma_shape ** 2 - point.sigma_local ** 2, 0));
    // Of the variances that the poses give the shape, at most the smaller one is common to both points.
    const common = Math.min(...ofPoses);
    const isOnePhoto = ends[0].frame === ends[1].frame;
    return ends.map((point, k) => {
      const own = point.sigma_local ** 2;
      // Two photos also differ in their poses, but tie points keep that within about a point's own error.
      const betweenPhotos = isOnePhoto ? 0 : Math.min(common, own);
      return Math.sqrt(own + ofPoses[k] - common + betweenPhotos);
    });
  }

  // A shift of the map cancels; its scale and its tilt do not.
  function findSigma(ends, offset, direction, { cloud, errors }) {
    const [east, north, up] = offset;
    const heightSigmas = findHeightSigmas(ends);
    const ofEnds = ends.map((point, k) => alongRay(point, heightSigmas[k], direction) / cloud.steps_per_m);
    const tiltLever = Math.hypot(north * direction[2] - up * direction[1], up * direction[0] - east * direction[2]);
    const ofMap = [errors.map * dot(offset, direction), errors.heights * up * direction[2], errors.tilt * tiltLever];
    return Math.hypot(...ofEnds, ...ofMap);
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

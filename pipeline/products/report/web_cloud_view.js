// Draws the nodes of an octree with deck.gl, and loads those that the view needs.
"use strict";

// `paint` gives the colours of the points of a node; `onPick` gets what `octree.pick` found at a click.
function openCloudView(element, octree, { spacingM, paint, onPick, onError }) {
  const LEAST_PX = 4, MOST_PX = 14, LOADS_AT_ONCE = 4;
  // A pointer that moves farther turns the view, and is no click.
  const CLICK_PX = 6;
  // The turns of a wheel belong to one movement if they follow so quickly.
  const WHEEL_MS = 300;
  // A point is a little wider than the usual gap, so that it closes the surface.
  const widthM = 1.5 * spacingM;
  const widthPx = (pixelsPerM) => Geometry.clip(widthM * pixelsPerM, LEAST_PX, MOST_PX);

  // deck.gl's own layer draws a triangle for each point, which is far slower without a graphics card.
  class DotLayer extends deck.Layer {
    static layerName = "DotLayer";

    initializeState() {
      const vs = `#version 300 es
        in vec3 positions;
        in vec4 colours;
        out vec4 colour;
        void main() {
          gl_Position = project_position_to_clipspace(positions, vec3(0.0), vec3(0.0));
          float pixelsPerM = project.scale * project.focalDistance / gl_Position.w;
          gl_PointSize = project.devicePixelRatio * clamp(${widthM.toFixed(6)} * pixelsPerM, ${LEAST_PX}.0, ${MOST_PX}.0);
          colour = colours;
        }`;
      const fs = `#version 300 es
        precision highp float;
        in vec4 colour;
        out vec4 fragColor;
        void main() {
          if (length(gl_PointCoord - 0.5) > 0.55) discard;
          fragColor = colour;
        }`;
      const attributes = this.getAttributeManager();
      attributes.remove(["instancePickingColors"]);
      attributes.add({ positions: { size: 3, noAlloc: true }, colours: { size: 4, type: "unorm8", noAlloc: true } });
      this.state.model = new luma.Model(this.context.device, {
        ...this.getShaders({ vs, fs, modules: [deck.project32] }),
        id: this.id, bufferLayout: attributes.getBufferLayouts(), topology: "point-list", isInstanced: false, vertexCount: this.props.data.length,
      });
    }
  }

  const view = new deck.OrbitView({ orbitAxis: "Z", near: 0.01, far: 1000, controller: { doubleClickZoom: false, scrollZoom: { speed: 0.005 } } });
  const extentM = Math.hypot(...octree.root.high.map((one, k) => one - octree.root.low[k]));
  const limits = { minRotationX: -20, maxRotationX: 90, minZoom: Math.log2(50 / extentM), maxZoom: Math.log2(200 / spacingM) };
  const loading = new Set(), failed = new Set();
  let viewState = { target: [0, 0, 0], zoom: 0 }, shown = [], marks = [], colouring = 0;
  const viewport = () => view.makeViewport({ width: element.clientWidth, height: element.clientHeight, viewState });
  const canvas = new deck.Deck({
    parent: element, views: view, viewState, onError, getCursor: ({ isDragging }) => (isDragging ? "grabbing" : "crosshair"),
    _pickable: false,
    onViewStateChange: (change) => lookAt(change.viewState),
    onAfterRender: () => { element.ariaBusy = loading.size > 0; },
  });

  function drawNode({ name, count, points }) {
    if (points.colouring !== colouring) {
      const attributes = { positions: points.positions, colours: { value: paint(points, count), size: 4, type: "unorm8" } };
      Object.assign(points, { colouring, data: { length: count, attributes } });
    }
    return new DotLayer({ id: name, data: points.data });
  }

  function drawMarks() {
    const common = { getColor: [255, 230, 0], parameters: { depthCompare: "always" } };
    return [
      new deck.LineLayer({ id: "line", data: marks.slice(1), getSourcePosition: marks[0], getTargetPosition: (one) => one, getWidth: 2, ...common }),
      new deck.ScatterplotLayer({
        id: "marks", data: marks, getPosition: (one) => one, radiusUnits: "pixels", getRadius: 6, billboard: true, parameters: common.parameters,
        stroked: true, getFillColor: common.getColor, lineWidthUnits: "pixels", getLineWidth: 2,
      }),
    ];
  }

  function draw() {
    const isVisible = element.clientWidth > 0 && element.clientHeight > 0;
    element.ariaBusy = isVisible;
    if (!isVisible) return;
    const wanted = octree.select(viewport());
    for (const node of wanted) {
      if (node.points || loading.has(node) || failed.has(node) || loading.size >= LOADS_AT_ONCE) continue;
      loading.add(node);
      octree.load(node).catch((error) => { failed.add(node); onError(error); }).then(() => { loading.delete(node); draw(); });
    }
    shown = wanted.filter((node) => node.points);
    canvas.setProps({ viewState, layers: [...shown.map(drawNode), ...(marks.length ? drawMarks() : [])] });
  }

  function lookAt(changes) {
    viewState = { ...viewState, ...changes, ...limits };
    draw();
  }

  const pixelOf = ({ clientX, clientY }) => {
    const { left, top } = element.getBoundingClientRect();
    return [clientX - left, clientY - top];
  };
  const pickAt = (pixel) => octree.pick(shown, viewport(), pixel, widthPx);

  // The view turns about its target, and zooms towards it. This moves it to the depth of the points at a pixel; the picture stays.
  function focusOn(pixel) {
    const found = pickAt(pixel), eye = viewport().cameraPosition, focalPx = octree.focalPx(viewport());
    if (!found) return;
    const zoom = Geometry.clip(Math.log2(focalPx / found.depthM), limits.minZoom, limits.maxZoom);
    const share = 2 ** (viewState.zoom - zoom);
    lookAt({ zoom, target: eye.map((one, k) => one + share * (viewState.target[k] - one)) });
  }

  let pressed = null, wheelMs = -Infinity;
  element.addEventListener("wheel", (event) => {
    if (event.timeStamp - wheelMs > WHEEL_MS) focusOn(pixelOf(event));
    wheelMs = event.timeStamp;
  }, { capture: true, passive: true });
  element.addEventListener("pointerdown", (event) => {
    pressed = event.isPrimary && event.button === 0 ? pixelOf(event) : null;
    if (event.isPrimary) focusOn([element.clientWidth / 2, element.clientHeight / 2]);
  }, { capture: true });
  element.addEventListener("pointermove", (event) => {
    if (pressed && Geometry.distance(pressed, pixelOf(event)) > CLICK_PX) pressed = null;
  });
  element.addEventListener("pointerup", () => {
    if (pressed) onPick(pickAt(pressed));
    pressed = null;
  });
  element.addEventListener("contextmenu", (event) => event.preventDefault());
  new ResizeObserver(draw).observe(element);

  return {
    lookAt, viewport,
    countShown: () => Geometry.sum(shown.map((node) => node.count)),
    repaint() { colouring++; draw(); },
    mark(positions) { marks = positions; draw(); },
  };
}

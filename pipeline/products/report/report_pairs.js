// The list of candidate pairs. It shows one page of rows at a time, and marks the chosen pair in the plan.
const listPairs = (markInPlan) => {
  const ROWS = 12;
  const TYPES = { f4: Float32Array, f8: Float64Array, i4: Int32Array };
  const byId = (id) => document.getElementById(id);
  const data = JSON.parse(byId("pair-data").textContent);
  const decode = ({ dtype, bdata }) => new TYPES[dtype](Uint8Array.from(atob(bdata), (one) => one.charCodeAt(0)).buffer);
  const columns = Object.fromEntries(Object.entries(data.arrays).map(([name, array]) => [name, decode(array)]));
  const photos = data.photos.split("\0");
  const all = [...columns.ref.keys()];
  const kindOf = (outcome) => outcome.replace(/ (above|below) .*|, though .*/, "");
  let listed = all;
  let first = 0;
  let chosen = null;

  const number = (value, digits) => {
    if (Number.isNaN(value)) return "–";
    return Number.isFinite(value) ? value.toLocaleString("en", { minimumFractionDigits: digits, maximumFractionDigits: digits }) : "∞";
  };
  const nameOf = (pair) => `${photos[columns.ref[pair]]}~${photos[columns.src[pair]]}`;

  const choose = (pair) => {
    chosen = pair;
    for (const row of byId("pair-rows").rows) row.classList.toggle("chosen", row.pair === pair);
    const ends = [columns.ref[pair], columns.src[pair]];
    markInPlan(data.trace, ...[0, 1].map((axis) => ends.map((photo) => columns.places[2 * photo + axis])));
  };

  const makeRow = (pair) => {
    const row = Object.assign(document.createElement("tr"), { pair, tabIndex: 0, className: pair === chosen ? "chosen" : "" });
    const numbers = [[columns.baseline_m, 1], [columns.epipole_margin_px, 0], [columns.view_angle_deg, 0], [columns.overlap, 2]];
    // The name may break at its tilde, and still be copied for `export --pair`.
    const name = [`${photos[columns.ref[pair]]}~`, document.createElement("wbr"), photos[columns.src[pair]]];
    for (const parts of [name, [data.outcomes[columns.outcome[pair]]]]) Object.assign(row.insertCell(), { className: "text" }).append(...parts);
    for (const [values, digits] of numbers) row.insertCell().textContent = number(values[pair], digits);
    row.onclick = () => choose(pair);
    row.onkeydown = (event) => { if (event.key === "Enter") choose(pair); };
    return row;
  };

  const show = (from) => {
    first = from;
    const page = listed.slice(first, first + ROWS);
    byId("pair-rows").replaceChildren(...page.map(makeRow));
    byId("pair-count").textContent = page.length ? `${first + 1} to ${first + page.length} of ${number(listed.length, 0)}` : "None";
    byId("pair-back").disabled = first === 0;
    byId("pair-on").disabled = first + ROWS >= listed.length;
  };

  const filter = () => {
    const text = byId("pair-search").value.trim().toLowerCase();
    const isWanted = data.outcomes.map((outcome) => !byId("pair-kind").value || kindOf(outcome) === byId("pair-kind").value);
    listed = all.filter((pair) => isWanted[columns.outcome[pair]] && nameOf(pair).toLowerCase().includes(text));
    show(0);
  };

  for (const kind of new Set(data.outcomes.map(kindOf))) byId("pair-kind").add(new Option(kind));
  byId("pair-search").oninput = filter;
  byId("pair-kind").onchange = filter;
  byId("pair-back").onclick = () => show(first - ROWS);
  byId("pair-on").onclick = () => show(first + ROWS);
  if (all.length < data.total) byId("pair-limit").hidden = false;
  show(0);
};

// The report for the customer. pdf.py writes content.json; its texts are shown as they are, never read as markup.
#let report = json("content.json")
#let overview = report.overview
#let (ink, soft, rule, accent) = (rgb("#1b2430"), rgb("#5a6675"), rgb("#d5dbe2"), rgb("#1f66b0"))
#let verdict-colours = (good: rgb("#1b6b3a"), check: rgb("#8a5300"), unusable: rgb("#a8243c"))
#let small = text.with(size: 8pt, fill: soft)

// A long word, such as the name of a file, may break anywhere.
#show regex("[!-~]{20,}"): word => word.text.clusters().map(box).join()

// Without a date, the same run gives the same bytes. PDF/A needs one.
#set document(title: report.title, author: report.team, keywords: report.keywords, date: if "pdf-a" in sys.inputs { auto } else { none })
#set text(font: ("Arial", "Liberation Sans", "Libertinus Serif"), size: 9.5pt, fill: ink)
#set par(leading: 0.55em)
#set page(paper: "a4", margin: (x: 17mm, top: 16mm, bottom: 20mm), footer: context small(grid(
  columns: (1fr, auto), gutter: 8mm,
  box(height: 1.3em, clip: true, inset: (top: 0.25em), report.title),
  box(inset: (top: 0.25em))[
    #if overview.answer != "" [#overview.answer ·] #if overview.verdict != none [Verdict: #overview.verdict ·] Page #counter(page).display("1 of 1", both: true)
  ],
)))
#show heading: set text(size: 12pt, fill: accent)
#show heading: set block(above: 7mm, below: 2.5mm)

#let triangle = polygon(fill: rgb("#b562b8"), stroke: 0.5pt + white, (0pt, 6pt), (3.5pt, 0pt), (7pt, 6pt))
#let dot = circle(radius: 2.8pt, fill: rgb("#00b8d4"), stroke: 0.5pt + white)
#let yellow = rgb("#ffd400")

#let scale-bar(bar, width) = {
  let part(fill) = rect(width: bar.share * width / 4, height: 3.5pt, fill: fill, stroke: 0.5pt + ink)
  stack(dir: ltr, small[0], 1.5mm, part(ink), part(white), part(ink), part(white), 1.5mm, small(bar.text))
}

#let north-arrow(degrees) = stack(
  dir: ltr, spacing: 1.5mm,
  rotate(degrees * 1deg, polygon(fill: ink, (0pt, 17pt), (5pt, 0pt), (10pt, 17pt), (5pt, 13pt))),
  text(weight: "bold")[N],
)

#let colour-bar(colours) = stack(
  dir: ltr, spacing: 1.5mm, small(colours.quantity + "  " + colours.low),
  rect(width: 30mm, height: 6pt, fill: gradient.linear(..colours.stops.map(stop => rgb(..stop)))), small(colours.high),
)

// A map that is as large as fits into a space.
#let site-map(map, space) = {
  let width = calc.min(space.width - 5mm, calc.max(space.height - 21mm, 30mm) * map.aspect)
  let height = width / map.aspect
  let at((x, y)) = (x * width, y * height)
  let centred(x, y, body) = place(top + left, dx: x - 40mm, dy: y - 40mm, box(
    width: 80mm, height: 80mm, align(center + horizon, body),
  ))
  align(center, pad(left: 5mm, box(width: width, height: height, {
    box(width: width, height: height, clip: true, {
      image(map.file, width: width, height: height, fit: "stretch", alt: map.caption)
      for ring in map.rings { place(top + left, polygon(stroke: 1.1pt + yellow, ..ring.map(at))) }
      for (adjusted, logged) in map.cameras {
        place(top + left, line(start: at(adjusted), end: at(logged), stroke: 0.8pt + rgb("#d7191c")))
        centred(..at(adjusted), circle(radius: 1.4pt, fill: ink, stroke: 0.4pt + white))
      }
      for point in map.control { centred(..at(point), triangle) }
      for point in map.checkpoints { centred(..at(point), dot) }
    })
    place(top + left, rect(width: width, height: height, stroke: 0.5pt + soft))
    for (name, point) in map.names {
      let (x, y) = at(point)
      centred(x, y - 8pt, box(fill: white.transparentize(20%), inset: 1.2pt, radius: 1pt, text(6pt, name)))
    }
    for (share, label) in map.x_ticks {
      place(top + left, dx: share * width, dy: height, line(length: 1mm, angle: 90deg, stroke: 0.5pt + soft))
      centred(share * width, height + 3mm, text(7pt, soft, label))
    }
    for (share, label) in map.y_ticks {
      place(top + left, dx: -1mm, dy: share * height, line(length: 1mm, stroke: 0.5pt + soft))
      centred(-3mm, share * height, rotate(-90deg, text(7pt, soft, label)))
    }
  })))
  let colours = if map.colours != none { colour-bar(map.colours) }
  let is-narrow = space.width < 120mm
  block(above: 7mm, below: 2mm, grid(
    columns: (auto, 1fr, auto), align: (left + horizon, center + horizon, right + horizon),
    scale-bar(map.bar, width),
    if not is-narrow { colours },
    if map.north_deg != none { north-arrow(map.north_deg) },
  ))
  if is-narrow { block(above: 0mm, below: 2mm, colours) }
  block(above: 0mm, small[
    #map.caption #map.camera_caption Coordinates in #map.unit.
    #if map.control.len() > 0 [#box(triangle) Control point.]
    #if map.checkpoints.len() > 0 [#box(dot) Checkpoint.]
    #if report.is_clipped [Only the chosen area is shown; accuracy and verdict are those of the whole flight.]
  ])
}

#let lines(rows) = table(
  columns: (42mm, 1fr), inset: (x: 0pt, y: 4pt), stroke: (_, y) => if y > 0 { (top: 0.5pt + rule) },
  ..rows.map(((name, value)) => (text(fill: soft, name), value)).flatten(),
)

#let accuracy(rows) = if rows.len() > 0 {
  table(
    columns: (42mm, 30mm, 1fr), inset: (x: 0pt, y: 3pt), stroke: (_, y) => (bottom: 0.5pt + if y == 0 { soft } else { rule }),
    table.header(..rows.first().map(strong)), ..rows.slice(1).flatten(),
  )
}

#let legend = if overview.table.len() > 0 {
  pad(y: 1.5mm, small(grid(columns: (42mm, 1fr), row-gutter: 4pt, ..overview.legend.flatten())))
}

#let numbers(one) = {
  set text(size: if one.wide.len() > 0 { 7.5pt } else { 8.5pt })
  let first = if one.head.len() <= 4 { 2fr } else if one.texts.len() > 0 { 62mm } else if one.wide.len() > 0 { 29mm } else { 36mm }
  table(
    columns: (first, ..range(1, one.head.len()).map(x => if x in one.wide { auto } else { 1fr })),
    inset: (x: 3pt, y: 3.2pt), stroke: (_, y) => (bottom: 0.5pt + if y == 0 { soft } else { rule }),
    align: (x, y) => (if x == 0 or x in one.texts { left } else { right }) + (if y == 0 { bottom } else { top }),
    table.header(..one.head.map(small)), ..one.rows.flatten(),
  )
}

// The first page: the map takes what the texts leave.
#grid(
  rows: (auto, auto, 1fr), columns: 100%, row-gutter: 4.5mm,
  grid(
    columns: (1fr, auto), column-gutter: 8mm, align: horizon,
    stack(
      spacing: 3mm, text(fill: soft)[Survey report #if report.team != "" [· #report.team]],
      text(if report.title.clusters().len() > 80 { 12pt } else { 18pt }, weight: "bold", report.title),
    ),
    if report.has_logo { align(right, image("logo.png", width: 42mm, height: 15mm, fit: "contain", alt: "Logo")) },
  ),
  if overview.verdict != none {
    let colour = verdict-colours.at(if overview.accepted == false { "unusable" } else { overview.verdict })
    block(width: 100%, inset: (x: 4mm, y: 3mm), fill: colour.lighten(90%), stroke: (left: 3pt + colour))[
      #if overview.answer != "" [#text(11pt, colour, weight: "bold")[#overview.answer:] #overview.evidence. #parbreak()]
      #text(11pt, colour, weight: "bold")[Verdict: #overview.verdict.] #overview.meaning #overview.doubts.join(" ")
    ]
  },
  layout(space => {
    let facts = pad(top: 1mm, stack(spacing: 1mm, accuracy(overview.table), legend, lines(overview.lines)))
    let left = space.height - measure(facts, width: space.width).height - 3mm
    left -= measure(small(report.maps.first().caption), width: space.width - 30mm).height
    site-map(report.maps.first(), (width: space.width, height: left))
    facts
  }),
)
#pagebreak(weak: true)

#let titled(one) = block(breakable: one.rows.len() > 14 or one.head.len() == 0, above: 7mm, {
  heading(one.caption)
  if one.head.len() > 0 { numbers(one) } else { text(size: 8.5pt, lines(one.rows)) }
  if one.note != "" { block(above: 2mm, small(one.note)) }
})
#let body = report.tables.len() - report.appendices
#for one in report.tables.slice(0, body) { titled(one) }
// Names would hide a small map; the first one has them.
#let small-map(map, width) = {
  heading(map.heading)
  site-map((..map, names: ()), (width: width, height: 78mm))
}
#for maps in report.maps.slice(1).chunks(2) {
  let width = if maps.len() == 2 { 85mm } else { 176mm }
  block(breakable: false, above: 7mm, grid(columns: (width,) * maps.len(), gutter: 6mm, ..maps.map(map => small-map(map, width))))
}
#for one in report.tables.slice(body) { titled(one) }
#block(breakable: false, above: 7mm, {
  heading[Signature]
  let field(name) = stack(spacing: 1.5mm, v(9mm), line(length: 100%, stroke: 0.5pt + ink), small(name))
  grid(columns: (1fr, 1fr, 1fr), gutter: 6mm, field[Name and licence number], field[Place and date], field[Signature])
})
#context [#metadata(counter(page).final().first()) <pages>]

// The timeline of one resource: need, allocation, configured size and limits, with marks for the events.

import {html, useEffect, useLayoutEffect, useMemo, useRef, useState} from './preact.js';
import {now} from './live.js';
import {amount, bare, clock, eventMarker, range, sentence, size, withoutBackticks} from './show.js';

/** The largest distance between the pointer and the events that it shows, and between events with one mark, in pixels. */
const NEAR = 10;
/** The largest number of events in the tooltip. */
const MAX_TOOLTIP_EVENTS = 3;
/** The largest number of events whose marks have lines through the chart. */
const MAX_LINES = 12;
/** The kinds of events, the most important first: its mark hides those near it. */
const RANKS = ['bad', 'warn', 'grew', 'shrank', 'good', 'person', 'info'];
/** The steps of the axis for memory, in MiB: round numbers of GiB. */
export const POWERS = Array.from({length: 24}, (_, i) => 2 ** i);

/** The factor by which the page is larger than on a usual screen. */
export const enlarged = () => parseFloat(getComputedStyle(document.documentElement).fontSize) / 15;

/** The present value of a colour in the style sheet, because a canvas does not support CSS variables. */
export function colour(name) {
  const probe = document.body.appendChild(document.createElement('i'));
  probe.style.color = `var(--${name})`;
  const {color} = getComputedStyle(probe);
  probe.remove();
  return color;
}

/** Redraws the chart when the colour scheme changes. */
export function useScheme() {
  const [scheme, setScheme] = useState(0);
  useEffect(() => {
    const query = matchMedia('(prefers-color-scheme: dark)');
    const change = () => setScheme((old) => old + 1);
    query.addEventListener('change', change);
    return () => query.removeEventListener('change', change);
  }, []);
  return scheme;
}

/**
 * `series` is a column of `history`, `events` are the marked events, and `onZoom` gets the selected time span in
 * seconds.
 */
export function Chart({label, times, series, limits, configured, events, onZoom}) {
  const box = useRef();
  const drawn = useRef();
  const scheme = useScheme();
  const [tip, setTip] = useState();
  const [chosen, setChosen] = useState(Infinity);
  const bounds = useMemo(() => limitsOf(times, series, limits), [times, series, limits.min, limits.max]);
  useLayoutEffect(() => {
    const plot = draw(box.current, {times, series, bounds, configured, events, onZoom, setTip});
    drawn.current = plot;
    const fit = new ResizeObserver(() => plot.setSize({width: box.current.clientWidth, height: box.current.clientHeight}));
    fit.observe(box.current);
    return () => {
      fit.disconnect();
      plot.destroy();
    };
  }, [times, series, bounds, configured, events, scheme]);
  const needs = series.need.filter((need) => need != null);
  const spread = needs.length
    ? `needs ${size(series.unit, Math.min(...needs))} to ${amount(series.unit, Math.max(...needs))}`
    : 'nothing is known';
  const last = events.length - 1;
  const event = events[Math.min(chosen, last)];
  const point = ({target}) => {
    const {at} = events[target.value];
    setChosen(+target.value);
    drawn.current.setCursor({left: drawn.current.valToPos(Date.parse(at) / 1000, 'x'), top: 0});
  };
  return html`<figure class="chart">
    <div class="plot" ref=${box} role="img" aria-label=${`${label}: ${spread}`}></div>
    ${event &&
    html`<input type="range" class="hidden" min="0" max=${last} value=${Math.min(chosen, last)} aria-label=${`Events of ${label}`}
      aria-valuetext=${eventText(event)} onFocus=${point} onInput=${point} onBlur=${() => drawn.current.setCursor({left: -10, top: -10})} />`}
    ${tip && html`<div class="tip" aria-hidden="true">${tip.map((line) => html`<p>${line}</p>`)}</div>`}
    <figcaption>
      <span class="key need">Need</span><span class="key peak">Peak</span><span class="key has">Allocation</span>
      ${configured != null && html`<span class="key configured">Configured now</span>`}
      ${bounds.isKnown && html`<span class="key limit">${bounds.isPast ? 'Limits' : 'Limits now'}</span>`}
      ${event && html`<span>▲ grew ▼ shrank ◆ command ! problem</span>`}
      <details>
        <summary>As a table</summary>
        <${Table} label=${label} times=${times} series=${series} events=${events} />
      </details>
    </figcaption>
  </figure>`;
}

/** The time and the text of an event. */
const eventText = (event) => `${clock(event.at)} ${withoutBackticks(sentence(bare(event.text)))}`;

/** The limits at each time. If the agent did not record them, these are the present ones. */
function limitsOf(times, series, limits) {
  const [min, max] = ['min', 'max'].map((name) => series[name] ?? times.map(() => limits[name] ?? null));
  return {min, max, isPast: Boolean(series.max), isKnown: [...min, ...max].some((value) => value != null)};
}

/** The data of the chart as a table, which is created when it is opened. */
function Table({label, times, series, events}) {
  const [isOpen, setOpen] = useState(false);
  const anchor = useRef();
  useEffect(() => {
    const details = anchor.current.closest('details');
    const toggle = () => setOpen(details.open);
    details.addEventListener('toggle', toggle);
    return () => details.removeEventListener('toggle', toggle);
  }, []);
  const changes = useMemo(
    () => isOpen && Map.groupBy(events, ({at}) => times.findLastIndex((time) => time <= Date.parse(at) / 1000)),
    [isOpen, events, times],
  );
  const row = (time, i) => html`<tr>
    <th scope="row">${clock(time * 1000)}</th>
    ${[series.need, series.peak, series.has].map((column) => html`<td>${size(series.unit, column[i])}</td>`)}
    ${series.max && html`<td>${range(series.unit, series.min[i], series.max[i])}</td>`}
    <td>${changes.get(i)?.map((event) => html`<p>${eventText(event)}</p>`)}</td>
  </tr>`;
  return html`<div ref=${anchor} class="scroll" tabindex="0" role="region" aria-label=${`${label} as a table`}>
    ${isOpen &&
    html`<table class="numbers">
      <thead><tr>${['From', 'Need', 'Peak', 'Allocation', ...(series.max ? ['Limits'] : []), 'Events'].map((head) => html`<th scope="col">${head}</th>`)}</tr></thead>
      <tbody>${times.map(row)}</tbody>
    </table>`}
  </div>`;
}

function draw(box, {times, series, bounds: {min, max}, configured, events, onZoom, setTip}) {
  const [ink, line, need, has, peak] = ['soft', 'line', 'need', 'has', 'peak'].map(colour);
  const most = Math.max(configured ?? 0, ...max, ...series.has, ...series.peak) || 1;
  const scale = enlarged();
  const steps = uPlot.paths.stepped({align: 1});
  const axis = {stroke: ink, grid: {stroke: line, width: 1}, ticks: {show: false}, font: `${12 * scale}px system-ui`};
  const amounts = {...axis, size: 62 * scale, space: 30 * scale, values: (_, splits) => splits.map((value) => size(series.unit, value))};
  const limit = {paths: steps, stroke: ink, width: 1, dash: [4, 4], points: {show: false}};
  const tones = {};
  const marks = events.map((event) => {
    const {kind, sign} = eventMarker(event);
    tones[kind] ??= colour(['person', 'info'].includes(kind) ? 'soft' : kind);
    return {event, at: Date.parse(event.at) / 1000, sign, tone: tones[kind], rank: RANKS.indexOf(kind)};
  });
  const byRank = marks.toSorted((a, b) => a.rank - b.rank);
  const step = times[1] - times[0] || 60;
  // The last time span ends now, and an event can be newer than it.
  const end = Math.max(times.at(-1) + 1, Math.min(times.at(-1) + step, now() / 1000), marks.at(-1)?.at ?? 0);
  const toEnd = (column) => [...column, column.at(-1)];
  return new uPlot(
    {
      width: box.clientWidth,
      height: box.clientHeight,
      legend: {show: false},
      padding: [18 * scale, 20 * scale, 0, 0],
      cursor: {sync: {key: 'vm'}, drag: {x: true, y: false, setScale: false}, points: {show: false}, y: false},
      scales: {x: {range: () => [times[0], end]}, y: {range: () => [0, most * 1.06]}},
      axes: [
        {...axis, size: 28 * scale, space: 60 * scale, grid: {show: false}, values: hours},
        {...amounts, ...(series.unit == 'MiB' && {incrs: POWERS})},
      ],
      series: [
        {},
        {...limit},
        {...limit},
        // This line is wider than that of the allocation, which often lies on it.
        {stroke: colour('configured'), width: 5, points: {show: false}},
        {paths: steps, stroke: has, width: 2, fill: `color-mix(in srgb, ${has} 12%, transparent)`, points: {show: false}},
        {paths: steps, stroke: peak, width: 1, points: {show: false}},
        {paths: steps, stroke: need, width: 2, fill: `color-mix(in srgb, ${need} 25%, transparent)`, points: {show: false}},
      ],
      hooks: {
        draw: [(plot) => signs(plot, byRank)],
        setSelect: [
          (plot) => {
            const {left, width} = plot.select;
            if (width > 5) onZoom(plot.posToVal(left, 'x'), plot.posToVal(left + width, 'x'));
            plot.setSelect({left: 0, width: 0, top: 0, height: 0}, false);
          },
        ],
        setCursor: [(plot) => setTip(tooltipAt(plot, marks, {times, step, series}))],
      },
    },
    [[...times, end], ...[max, min, times.map(() => configured ?? null), series.has, series.peak, series.need].map(toEnd)],
    box,
  );
}

/** The labels of the time axis: the date at the start of a day, otherwise the time in 24-hour format. */
export function hours(plot, splits) {
  const isLong = splits[1] - splits[0] >= 86400;
  return splits.map((at) => {
    const date = new Date(at * 1000);
    const isDay = isLong || (date.getHours() == 0 && date.getMinutes() == 0);
    const form = isDay ? {day: 'numeric', month: 'short'} : {hour: '2-digit', minute: '2-digit'};
    return date.toLocaleString('en-GB', form);
  });
}

/** Draws the marks above the chart, with vertical lines. Events near each other have one mark: that of the worst. */
function signs(plot, byRank) {
  const {min, max} = plot.scales.x;
  const {ctx, bbox} = plot;
  const scale = devicePixelRatio;
  const taken = [];
  ctx.save();
  ctx.font = `${11 * scale * enlarged()}px system-ui`;
  ctx.textAlign = 'center';
  ctx.setLineDash([2 * scale, 3 * scale]);
  for (const {at, sign, tone} of byRank) {
    const x = Math.round(plot.valToPos(at, 'x', true));
    if (at < min || at > max || taken.some((other) => Math.abs(other - x) < NEAR * scale)) continue;
    taken.push(x);
    ctx.strokeStyle = ctx.fillStyle = tone;
    ctx.globalAlpha = 0.45;
    ctx.beginPath();
    ctx.moveTo(x, bbox.top);
    ctx.lineTo(x, bbox.top + (byRank.length > MAX_LINES ? 4 * scale : bbox.height));
    ctx.stroke();
    ctx.globalAlpha = 1;
    ctx.fillText(sign, x, bbox.top - 5 * scale);
  }
  ctx.restore();
}

/** The text above the chart: the values at the pointer, and the events near it. */
function tooltipAt(plot, marks, {times, step, series}) {
  const {left} = plot.cursor;
  if (!(left >= 0)) return;
  const index = Math.min(Math.max(0, Math.floor((plot.posToVal(left, 'x') - times[0]) / step)), times.length - 1);
  const distance = ({at}) => Math.abs(plot.valToPos(at, 'x') - left);
  const near = marks.filter((mark) => distance(mark) < NEAR).sort((a, b) => distance(a) - distance(b));
  const of = (column) => size(series.unit, column[index]);
  const numbers =
    series.need[index] == null
      ? 'Unknown, or the VM did not run'
      : `Needed ${of(series.need)} (at most ${of(series.peak)}) of ${amount(series.unit, series.has[index])}`;
  const limits = series.max?.[index] != null && `Limits: ${range(series.unit, series.min[index], series.max[index])}`;
  const events = near.slice(0, MAX_TOOLTIP_EVENTS).sort((a, b) => a.at - b.at).map(({event, sign}) => `${sign} ${eventText(event)}`);
  const more = near.length > MAX_TOOLTIP_EVENTS && `and ${near.length - MAX_TOOLTIP_EVENTS} more events: look closer`;
  return [[clock(times[index] * 1000), numbers, limits].filter(Boolean).join(' · '), ...events, more].filter(Boolean);
}

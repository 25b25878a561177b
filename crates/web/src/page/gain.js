// @ts-check
// The gain of one or more nodes: three figures, and their memory in the last week.

import {html, useLayoutEffect, useMemo, useRef, useState} from './preact.js';
import {POWERS, colour, enlarged, hours, useScheme} from './chart.js';
import {amount, clock} from './show.js';
/** @import {Guest, Overview} from './types.js' */
/** @typedef {{overview: Overview, guests: Guest[]}} Node */

/** The share of a node's memory that counts as no room for guests, as with the default of `host.max_memory`. */
const KEPT_FREE = 0.1;

/** @template T @param {T[]} items @param {(item: T) => number | null | undefined} value */
const sum = (items, value) => items.reduce((all, item) => all + (value(item) ?? 0), 0);
const running = (/** @type {Node} */ {guests}) => guests.filter((guest) => guest.verdict !== 'stopped');
/** The memory that would do. A guest with an unknown need keeps its size. */
const sufficient = (/** @type {Guest} */ {memory}) => memory.size ?? memory.has ?? 0;
export const mib = (/** @type {number | null | undefined} */ value) => (value === 0 ? '0 GiB' : amount('MiB', value));

/** The memory of a typical guest: the median of the sizes that would do. @param {Node[]} nodes */
export function typicalSize(nodes) {
  const guests = nodes.flatMap(running);
  const vms = guests.filter(({kind}) => kind === 'qemu');
  // Many small containers would promise room for hundreds of guests.
  const sizes = (vms.length ? vms : guests).map(sufficient).sort((a, b) => a - b);
  return sizes.at(sizes.length >> 1);
}

/** The sums of `nodes`. @param {Node[]} nodes @param {number | undefined} typical */
export function figures(nodes, typical) {
  const guests = nodes.flatMap(running);
  const fit = (/** @type {Node} */ node) => {
    const {physical_mib: physical, available_mib: available} = node.overview;
    if (physical == null || available == null || !typical) return NaN;
    const room = Math.min(physical - sum(running(node), sufficient), available + node.overview.report.totals.freed_mib);
    return Math.max(0, Math.floor((room - KEPT_FREE * physical) / typical));
  };
  const more = sum(nodes, fit);
  return {
    physical: sum(nodes, ({overview}) => overview.physical_mib) || undefined,
    configured: sum(guests, ({memory}) => memory.configured),
    given: sum(guests, ({memory}) => memory.has),
    needed: sum(guests, ({memory}) => memory.now ?? memory.peak ?? memory.has),
    taken: sum(guests, ({managed, memory: {configured, has}}) => (managed && configured && has ? Math.max(0, configured - has) : 0)),
    freeable: sum(guests, (guest) => guest.freed_mib),
    freeableLive: sum(guests, (guest) => guest.freed_live_mib),
    growths: nodes.some(({overview}) => overview.growths == null) ? undefined : sum(nodes, ({overview}) => overview.growths),
    more: Number.isNaN(more) ? undefined : more,
  };
}

/** @param {{nodes: Node[]}} props */
export function Gain({nodes}) {
  const typical = typicalSize(nodes);
  const all = figures(nodes, typical);
  const isEarly = nodes.flatMap(running).some((guest) => guest.freed_mib > 0 && guest.memory.provisional);
  const basis = isEarly ? 'an estimate from less than a day' : `${all.freeableLive < all.freeable ? mib(all.freeableLive) : 'all'} of it without a restart`;
  const tile = (/** @type {unknown} */ figure, /** @type {string} */ what, /** @type {string} */ note) =>
    html`<li><strong>${figure}</strong> ${what}<small class="soft">${note}</small></li>`;
  return html`<h2 class="hidden">Gain</h2>
    <ul class="tiles">
      ${all.taken > 0
        ? tile(mib(all.taken), 'taken back', `${mib(all.freeable)} more can be freed`)
        : tile(mib(all.freeable), 'can be freed', basis)}
      ${all.more != null && tile(all.more, all.more === 1 ? 'more guest fits' : 'more guests fit', `of ${mib(typical)} each, at the sizes that would do`)}
      ${all.growths != null && tile(all.growths, all.growths === 1 ? 'growth' : 'growths', 'served a guest in the last 7 days')}
    </ul>
    <${MemoryChart} overviews=${nodes.map(({overview}) => overview)} present=${all} />`;
}

/** The lines of the chart. Each key is also a colour of the style sheet. */
const LINES = /** @type {const} */ ([['physical', 'Physical'], ['configured', 'Configured'], ['given', 'Given'], ['needed', 'Needed']]);

/** The sums of each hour that all nodes with samples have. @param {Overview[]} overviews @param {number} [physical] */
function hourly(overviews, physical) {
  const weeks = overviews.map(({week}) => week).filter((week) => week.length);
  const byTime = Map.groupBy(weeks.flat(), ({at}) => Date.parse(at) / 1000);
  const points = [];
  for (let time = Math.min(...byTime.keys()), last = Math.max(...byTime.keys()); time <= last; time += 3600) {
    const parts = byTime.get(time);
    const total = (/** @type {'configured' | 'given' | 'needed'} */ key) =>
      parts?.length === weeks.length ? sum(parts, (part) => part[`${key}_mib`]) : null;
    points.push({time, physical, configured: total('configured'), given: total('given'), needed: total('needed')});
  }
  return points;
}

/**
 * The legend has the values below the pointer, or else the present ones.
 * @param {{overviews: Overview[], present: ReturnType<typeof figures>}} props
 */
function MemoryChart({overviews, present}) {
  const box = useRef(/** @type {HTMLElement | null} */ (null));
  const [index, setIndex] = useState(-1);
  const scheme = useScheme();
  const points = useMemo(() => hourly(overviews, present.physical), [overviews.map(({report}) => report.at).join()]);
  useLayoutEffect(() => {
    const element = box.current;
    if (!element) return;
    const plot = draw(element, points, setIndex);
    const fit = new ResizeObserver(() => plot.setSize({width: element.clientWidth, height: element.clientHeight}));
    fit.observe(element);
    return () => {
      fit.disconnect();
      plot.destroy();
    };
  }, [points, scheme]);
  const values = points[index] ?? present;
  const time = points[index] ? clock(points[index].time * 1000) : 'Memory now';
  const keys = LINES.filter(([key]) => present[key] != null);
  return html`<figure class="chart week">
    ${points.length > 1
      ? html`<div class="plot" ref=${box} role="img" aria-label="The memory of all guests in the last 7 days"></div>
          <input type="range" class="hidden" aria-label="Hour" min="0" max=${points.length} value=${index < 0 ? points.length : index}
            aria-valuetext=${`${time}: ${keys.map(([key, label]) => `${label} ${mib(values[key])}`).join(', ')}`}
            onInput=${(/** @type {import('./types.js').FieldEvent} */ e) => setIndex(+e.currentTarget.value)} onBlur=${() => setIndex(-1)} />`
      : present.physical && html`<p class="soft">The chart appears when the agent has samples of two hours.</p>`}
    <figcaption>
      <span class="when">${time}</span>
      ${keys.map(([key, label]) => html`<span class="key ${key}">${label} <strong>${mib(values[key])}</strong></span>`)}
    </figcaption>
  </figure>`;
}

/** @param {HTMLElement} box @param {ReturnType<typeof hourly>} points @param {(index: number) => void} onPoint */
function draw(box, points, onPoint) {
  const scale = enlarged();
  const axis = {stroke: colour('soft'), grid: {stroke: colour('line'), width: 1}, ticks: {show: false}, font: `${12 * scale}px system-ui`};
  const area = (/** @type {string} */ name, /** @type {number} */ share) => `color-mix(in srgb, ${colour(name)} ${share}%, ${colour('card')})`;
  // The wide line of `configured` stays visible where `given` lies on it.
  const styles = {physical: {width: 1, dash: [5, 4]}, configured: {width: 6}, given: {fill: area('given', 14)}, needed: {fill: area('needed', 28)}};
  const order = /** @type {const} */ (['configured', 'given', 'needed', 'physical']);
  return new uPlot(
    {
      width: box.clientWidth,
      height: box.clientHeight,
      legend: {show: false},
      padding: [8 * scale, 4, 0, 0],
      cursor: {drag: {x: false, y: false}, points: {show: false}, y: false},
      scales: {y: {range: (_plot, _least, most) => [0, most * 1.05]}},
      axes: [
        {...axis, size: 24 * scale, space: 75 * scale, grid: {show: false}, values: hours},
        {...axis, size: 64 * scale, space: 22 * scale, incrs: POWERS, values: (_plot, splits) => splits.map(mib)},
      ],
      series: [{}, ...order.map((key) => ({stroke: colour(key), width: 2, points: {show: false}, ...styles[key]}))],
      hooks: {setCursor: [({cursor}) => onPoint(cursor.idx ?? -1)]},
    },
    [points.map(({time}) => time), ...order.map((key) => points.map((point) => point[key] ?? null))],
    box,
  );
}

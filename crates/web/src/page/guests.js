// @ts-check
// The table of all guests, with its filters and its selection.

import {html, useLayoutEffect, useRef, useState} from './preact.js';
import {RecommendedSize} from './advice.js';
import {Actions} from './bulk.js';
import {Choice, SortHeading, useQuery} from './controls.js';
import {NAMES, RESOURCES, UNITS, shownSize} from './data.js';
import {now} from './live.js';
import {amount, named, sentence, size, span, tagged, withoutBackticks} from './show.js';
import {VERDICTS, Verdict, shownVerdict} from './verdicts.js';
/** @import {FieldEvent, Guest, Resource} from './types.js' */

const load = (/** @type {Guest['cpu']} */ {peak, has}) => (peak && has ? peak / has : 0);
const excess = (/** @type {Guest} */ {memory}) => Math.max(0, Math.min(memory.has ?? 0, memory.configured ?? Infinity) - (memory.size ?? Infinity));

/** The name of each order, and its keys: the largest comes first. @type {Record<string, [string, (guest: Guest) => number[]]>} */
const ORDERS = {
  verdict: ['urgency', (guest) => [+(guest.verdict === 'starved'), guest.freed_mib, -VERDICTS.indexOf(shownVerdict(guest))]],
  waste: ['memory to free', (guest) => [guest.freed_mib, excess(guest)]],
  shortage: ['load', ({verdict, cpu, memory}) => [+(verdict === 'starved'), cpu.full_hours + memory.full_hours, Math.max(load(cpu), load(memory))]],
  vm: ['number', ({vmid}) => [-vmid]],
  cpu: ['CPU', ({cpu}) => [cpu.peak ?? -1]],
  memory: ['memory', ({memory}) => [memory.peak ?? -1]],
  change: ['last change', ({last}) => [last ? Date.parse(last.at) : 0]],
};

/** The label of each filter, and the values that a guest has. @type {Record<string, [string, (guest: Guest) => string[]]>} */
const FILTERS = {
  verdict: ['Verdict', (guest) => [shownVerdict(guest)]],
  node: ['Node', ({node}) => [node]],
  kind: ['Kind', ({kind}) => [kind === 'lxc' ? 'container' : 'VM']],
  pool: ['Pool', ({pool}) => (pool ? [pool] : [])],
  tag: ['Tag', ({tags}) => tags],
  managed: ['Managed', ({managed}) => [managed ? 'yes' : 'no']],
};

/** @param {Guest[]} guests @param {import('./controls.js').Query} query @param {string} order */
function matching(guests, query, order) {
  const words = (query.q ?? '').toLowerCase().split(' ');
  const matches = (/** @type {Guest} */ guest) => {
    const text = [named(guest), guest.name, guest.node, guest.verdict, shownVerdict(guest), guest.pool, ...guest.tags].join(' ').toLowerCase();
    const passes = Object.entries(FILTERS).every(([name, [, of]]) => !query[name] || of(guest).includes(query[name]));
    return passes && words.every((word) => text.includes(word));
  };
  const keyed = guests.filter(matches).map((guest) => ({guest, keys: [...ORDERS[order][1](guest), -guest.vmid]}));
  keyed.sort((a, b) => b.keys.map((key, i) => key - a.keys[i]).find(Boolean) ?? 0);
  return keyed.map(({guest}) => guest);
}

/** The number of rows that exist above and below the window, so that scrolling and the Tab key find them. */
const MARGIN = 40;

/**
 * Draws the rows that are near the window. All rows have the same height. Scrolling keeps `rows`, so Preact draws only the new ones.
 * @param {{rows: unknown[]}} props
 */
function Body({rows}) {
  const count = rows.length;
  const body = useRef(/** @type {HTMLElement | null} */ (null));
  const [top, setTop] = useState(0);
  const [height, setHeight] = useState(28);
  useLayoutEffect(() => {
    const measure = () => {
      const row = body.current?.querySelector('[aria-rowindex]:nth-child(3)')?.getBoundingClientRect().height;
      if (!row || !body.current) return;
      setHeight(Math.round(row));
      setTop(10 * Math.max(0, Math.floor(-body.current.getBoundingClientRect().top / row / 10)));
    };
    measure();
    const end = new AbortController();
    for (const event of ['scroll', 'resize']) addEventListener(event, measure, {signal: end.signal});
    return () => end.abort();
  }, [count]);
  const last = Math.min(count, top + Math.ceil(innerHeight / height) + MARGIN);
  const spacer = (/** @type {number} */ hidden) => html`<tr class="spacer" aria-hidden="true" style=${{height: `${hidden * height}px`}}></tr>`;
  const first = Math.max(0, Math.min(top, last) - MARGIN);
  return html`<tbody ref=${body}>${spacer(first)}${rows.slice(first, last)}${spacer(count - last)}</tbody>`;
}

/** @param {{guests: Guest[]}} props */
export function Guests({guests}) {
  const [query, setQuery] = useQuery();
  const [picked, setPicked] = useState(/** @type {Set<number>} */ (new Set()));
  const order = query.by && Object.hasOwn(ORDERS, query.by) ? query.by : 'verdict';
  const isCluster = guests.some(({node}) => node !== guests[0].node);
  const found = matching(guests, query, order);
  // A command never applies to a guest that a filter hides.
  const selected = found.filter(({vmid}) => picked.has(vmid));
  const isAll = found.length > 0 && selected.length === found.length;
  const toggle = (/** @type {number} */ vmid) =>
    setPicked((old) => new Set(old.has(vmid) ? [...old].filter((other) => other !== vmid) : [...old, vmid]));
  const onSort = (/** @type {string} */ by) => setQuery({by});
  const heading = (/** @type {string} */ name, /** @type {string} */ label) =>
    html`<${SortHeading} ...${{name, label, order, onSort}} rising=${name === 'vm'} />`;
  return html`<section class="card list">
    <div class="filters">
      <h2>Guests <span class="count">${found.length < guests.length && `${found.length} of `}${guests.length}</span></h2>
      <input type="search" placeholder="Find a guest" aria-label="Find a guest" value=${query.q ?? ''}
        onInput=${(/** @type {FieldEvent} */ e) => setQuery({q: e.currentTarget.value})} />
      ${Object.entries(FILTERS).filter(([name]) => name !== 'node' || isCluster || query.node).map(([name, [label, of]]) => {
        const options = ['', ...new Set(guests.flatMap(of))].sort().map((value) => [value, `${label}: ${value || 'all'}`]);
        return html`<${Choice} ...${{label, options}} value=${query[name]} onChange=${(/** @type {string} */ value) => setQuery({[name]: value})} />`;
      })}
      <${Choice} label="Order" value=${order} options=${Object.entries(ORDERS).map(([name, [text]]) => [name, `By ${text}`])} onChange=${onSort} />
    </div>
    <table class="guests" aria-label="Guests" aria-rowcount=${found.length + 1}>
      <thead><tr aria-rowindex="1">
        <td class="pick"><label><input type="checkbox" checked=${isAll} indeterminate=${!isAll && selected.length > 0}
          onChange=${() => setPicked(new Set(isAll ? [] : found.map(({vmid}) => vmid)))} /><span class="label"> Select all</span></label></td>
        ${heading('vm', 'Guest')}${heading('verdict', 'Verdict')}${heading('cpu', 'Peak CPU usage')}${heading('memory', 'Peak memory usage')}
        <th scope="col" class="advice">Recommended</th>${heading('waste', 'Can free')}<th scope="col" class="agent">Agent</th>${heading('change', 'Last change')}<th scope="col" class="labels">Pool and tags</th>
      </tr></thead>
      <${Body} rows=${found.map((guest, index) => html`<${Row} key=${`${guest.node} ${guest.vmid}`} guest=${guest} index=${index}
        isCluster=${isCluster} isPicked=${picked.has(guest.vmid)} toggle=${toggle} />`)} />
    </table>
    ${!found.length && html`<p class="soft" role="status">${guests.length ? 'No guest matches.' : 'There is no guest that you may see.'}</p>`}
    <div class=${selected.length ? 'selection' : ''}>
      ${selected.length > 0 && html`<strong role="status">${selected.length} selected</strong>`}
      <${Actions} guests=${selected} onDone=${() => setPicked(new Set())} />
    </div>
  </section>`;
}

/** @param {{guest: Guest, index: number, isCluster: boolean, isPicked: boolean, toggle: (vmid: number) => void}} props */
function Row({guest, index, isCluster, isPicked, toggle}) {
  const {vmid, name, last, pool, tags} = guest;
  const title = html`<strong>${vmid}</strong> ${name}`;
  return html`<tr aria-rowindex=${index + 2} class=${isPicked ? 'picked' : ''}>
    <td class="pick"><input type="checkbox" aria-label=${`Select ${named(guest)}`} checked=${isPicked} onChange=${() => toggle(vmid)} /></td>
    <th scope="row" title=${name}>
      <a href=${`#/vm/${vmid}`}>${title}</a>${isCluster && html` <span class="soft">on ${guest.node}</span>`}
      ${guest.kind === 'lxc' && html` <abbr class="tag" title="container">CT</abbr>`}
    </th>
    <td class="by-verdict"><${Verdict} guest=${guest} /></td>
    ${RESOURCES.map((resource) => html`<td class=${`by-${resource}`}><${Sizes} resource=${resource} need=${{...guest[resource], has: shownSize(guest, resource)}} /></td>`)}
    <td class="advice"><${RecommendedSize} guest=${guest} /></td>
    <td class="by-waste">${guest.freed_mib > 0 && amount('MiB', guest.freed_mib)}</td>
    <td class="agent"><${Agent} guest=${guest} /></td>
    <td class="by-change">${last && html`<${Change} ...${last} />`}</td>
    <td class="labels" title=${[pool ?? [], tags].flat().join(', ')}>${pool} ${tags.map((tag) => html` <span class="tag">${tag}</span>`)}</td>
  </tr>`;
}

/** Whether the guest is managed. A reason that `status` colours stands out. @param {{guest: Guest}} props */
function Agent({guest: {managed, state}}) {
  if (!managed) return html`<span class="soft">not managed</span>`;
  const reasons = state && RESOURCES.map((resource) => `${sentence(NAMES[resource])}: ${state[resource].why}`).join('\n');
  const notable = state && RESOURCES.map((resource) => state[resource]).find(({tone}) => tone !== 'calm');
  return html`<span class=${notable ? 'managed notable' : 'managed'} title=${withoutBackticks(reasons)}>managed</span>`;
}

/** @param {NonNullable<Guest['last']>} change */
function Change({at, from, to}) {
  const grew = Object.values(to)[0] > Object.values(from)[0];
  return html`<span title=${`${tagged(from)} → ${tagged(to)}`}>${grew ? '▲' : '▼'} ${tagged(to)} <span class="soft">${span(now() - Date.parse(at))} ago</span></span>`;
}

/** The need over time, in a box whose height is the size. @param {{resource: Resource, need: Guest['cpu']}} props */
function Sizes({resource, need: {chart, peak, has, verdict, missing}}) {
  const values = chart.length ? chart : [peak];
  const top = Math.max(has ?? 0, peak ?? 0) || 1;
  const bars = values.map((value, i) => (value == null ? '' : `M${i} 20v-${Math.max(1, (20 * value) / top).toFixed(1)}h1V20z`));
  return html`<svg class="spark ${verdict}" viewBox=${`0 0 ${values.length} 20`} preserveAspectRatio="none" aria-hidden="true"><path d=${bars.join('')} /></svg>
    <span title=${withoutBackticks(missing.join('\n'))}>${size(UNITS[resource], peak)} <span class="soft">of ${amount(UNITS[resource], has)}</span></span>`;
}

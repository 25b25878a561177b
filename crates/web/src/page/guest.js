// The page of one VM: its timeline, the reason for its size, the next step, and the commands for users.

import {html, useMemo, useState} from './preact.js';
import {now, useData} from './live.js';
import {Chart} from './chart.js';
import {Hints, resourceOf} from './actions.js';
import {Actions} from './bulk.js';
import {configuredSize} from './data.js';
import {useLatest} from './latest.js';
import {OfGuest} from './ledger.js';
import {Limits} from './limits.js';
import {Older} from './pages.js';
import {Recommendation} from './recommendations.js';
import {SizeCard} from './sizecard.js';
import {Verdict} from './verdicts.js';
import {Events, Failure, Reading, Time, TextWithCommands, amount, clock, named, place, sentence, size, tagged} from './show.js';

/** The time spans that the user can select, in seconds. */
const SPANS = {hour: 3600, '6 hours': 21600, day: 86400, week: 604800, month: 2678400, year: 31622400};

export function Guest({vm, guest, query, live}) {
  const {vmid} = vm;
  const rights = useData(`session?vmid=${vmid}`).data;
  const [last, setLast] = useState(15);
  const events = useData(`${place(vm)}/events?last=${last}`, live.news);
  const may = new Set(rights?.may);
  const own = ['cpu', 'memory']
    .filter((of) => vm[of].recommended != null && vm[of].allocation != null)
    .map((of) => ({vm: vmid, kind: vm.kind, name: vm.name, from: {[of]: vm[of].allocation}, to: {[of]: vm[of].recommended}, why: vm[of].why}));
  return html`<${Back} />
    <h1><span class="soft">${vmid}</span> ${vm.name}${vm.kind == 'lxc' && html` <span class="tag">container</span>`}
      ${guest && html` <${Verdict} guest=${guest} />`}</h1>
    ${guest && html`<${SizeCard} guest=${guest} heading=${`${sentence(named(vm))} is managed on ${vm.node}`} only=${['rightsize', 'grow', 'undo']} />`}
    ${own.length > 0 &&
    html`<section class="card"><h2>Recommended changes</h2><ul class="plain">
      ${own.map((one) => html`<${Recommendation} key=${resourceOf(one)} one=${one} may=${may} refresh=${live.refresh} />`)}
    </ul></section>`}
    <${Timeline} vm=${vm} guest=${guest} query=${query} news=${live.news} minute=${live.at?.slice(0, 16)} />
    <div class="cards">
      <section class="card">
        <h2>Recent events</h2>
        <${Failure} problem=${events.problem} />
        ${events.data && html`<${Events} events=${events.data} />`}
        <${Older} ...${{events: events.data, last, setLast}} />
      </section>
      <div>
        <${Hints} vm=${vm} may=${may} after=${live.refresh} />
        <${Limits} vm=${vm} may=${may} after=${live.refresh} />
        <${Doctor} vm=${vm} />
        <${OfGuest} vm=${vm} />
        ${guest && may.has('release') &&
        html`<section class="card">
          <h2>Stop managing it</h2>
          <p class="soft">Restores the configured size, and removes the tag.</p>
          <${Actions} guests=${[guest]} only=${['release']} />
        </section>`}
      </div>
    </div>`;
}

/** The address of the list of guests that was open last, with its filters. */
let list = '#';
addEventListener('hashchange', ({oldURL}) => (list = /#\/(cluster)?(\?.*)?$/.exec(oldURL)?.[0] ?? list));

export const Back = () => html`<p><a href=${list}>← All guests</a></p>`;

/** Both resources in the time span of the address: `?span=week`, or `?from=…&to=…` in seconds. */
export function Timeline({vm, guest, query, news, minute}) {
  const span = Object.hasOwn(SPANS, query.get('span')) ? query.get('span') : 'day';
  const zoom = ['from', 'to'].every((end) => /^\d{1,11}$/.test(query.get(end)));
  const [path, marks] = useMemo(() => {
    const to = zoom ? +query.get('to') : Math.floor(now() / 60000) * 60;
    const from = zoom ? +query.get('from') : to - SPANS[span];
    const time = (seconds) => new Date(seconds * 1000).toISOString();
    const begin = `from=${time(from)}`;
    const end = `&to=${time(to)}`;
    // If the time span ends now, the events since the last full minute belong to it.
    return [`${place(vm)}/history?${begin}${end}`, `${place(vm)}/events?last=${MARKS}&${begin}${zoom ? end : ''}`];
  }, [vm.vmid, span, zoom, query.toString(), zoom || minute]);
  const latest = useData(path);
  const shown = useKept(latest.data, `${vm.vmid}${query}`);
  const eventData = useData(marks, news);
  // The timeline is shown even if its events cannot be read.
  const events = useKept(eventData.data ?? (eventData.problem && NONE), `${vm.vmid}${query}`);
  const trends = useData(`${place(vm)}/trends`).data;
  const times = useMemo(() => shown?.throttled.map((_, i) => Date.parse(shown.from) / 1000 + i * shown.step), [shown]);
  const go = (more) => (location.hash = `#/vm/${vm.vmid}?${new URLSearchParams(more)}`);
  const onZoom = (from, to) => go({from: Math.floor(from / 60) * 60, to: Math.ceil(to / 60) * 60 + 60});
  return html`<div class="spans" role="group" aria-label="Time shown">
      ${Object.keys(SPANS).map(
        (name) => html`<button type="button" aria-pressed=${!zoom && name == span} onClick=${() => go({span: name})}>${sentence(name)}</button>`,
      )}
      <span class="soft">${zoom ? `${clock(query.get('from') * 1000)} to ${clock(query.get('to') * 1000)}` : 'Drag in a chart to zoom in'}</span>
    </div>
    ${latest.problem && html`<p class="soft" role="status">No timeline: ${latest.problem.message}.</p>`}
    ${shown?.missing?.filter(({no_agent}) => !no_agent).map(({node, why}) => html`<p class="soft" role="status" key=${node}>The data from ${node} is missing (${why}).</p>`)}
    ${events?.length == MARKS && html`<p class="soft" role="status">Only the last ${MARKS} events of this time have marks.</p>`}
    ${['cpu', 'memory'].map(
      (resource) => html`<${Resource} key=${resource} ...${{vm, resource, events, onZoom}} configured=${guest && configuredSize(guest, resource)} storedTimes=${times} stored=${shown?.[resource]} endsNow=${!zoom} trend=${trends?.[resource]} />`,
    )}`;
}

function Resource({vm, resource, configured, storedTimes, stored, endsNow, events, trend, onZoom}) {
  const of = vm[resource];
  const {times, series: recorded} = useLatest(storedTimes, stored, endsNow, of);
  // The guest can be unable to reach its minimum or its maximum. The card and the chart name the same range.
  const {least = of.min, most = of.max} = vm.ranges?.find((range) => range.resource == resource) ?? {};
  const reached = (end, size) => recorded[end]?.map((limit) => (limit != null && limit == of[end] ? size : limit));
  const series = useMemo(() => recorded && {...recorded, min: reached('min', least), max: reached('max', most)}, [recorded, least, most, of.min, of.max]);
  const label = resource == 'cpu' ? 'CPU' : 'Memory';
  const marks = useMemo(() => events?.filter((event) => concerns(event, resource)), [events]);
  const isEmpty = !marks?.length && series && [...series.need, ...series.has].every((value) => value == null);
  return html`<section class="card">
    <div class="bar">
      <h2>${label}</h2>
      <dl class="facts">
        <div><dt>needs</dt><dd><${Reading} unit=${of.unit} value=${of.need} reading=${of.readings.need} form=${amount} /></dd></div>
        <div><dt>has</dt><dd><${Reading} unit=${of.unit} value=${of.allocation} reading=${of.readings.allocation} form=${amount} /></dd></div>
        ${configured != null && html`<div><dt>configured</dt><dd>${amount(of.unit, configured)}</dd></div>`}
      </dl>
    </div>
    ${isEmpty && html`<p class="soft">No measurements in this time.</p>`}
    ${times?.length > 0 && marks && !isEmpty &&
    html`<${Chart} label=${`${label} of ${named(vm)}`} times=${times} series=${series} limits=${{min: least, max: most}} configured=${configured} events=${marks} onZoom=${onZoom} />`}
    <${Explained} of=${of} trend=${trend} />
  </section>`;
}

/**
 * Keeps the old data on the page while newer data of the same view is loading, and if the newer data is equal: a new
 * chart would end the selection of a time span.
 */
function useKept(data, view) {
  const kept = useMemo(() => ({}), [view]);
  if (data && data != kept.seen) {
    kept.seen = data;
    if (JSON.stringify(data) != JSON.stringify(kept.data)) kept.data = data;
  }
  return kept.data;
}

/** The largest number of marks in a chart. */
const MARKS = 1000;
const NONE = [];

/** The resources of the methods and options that an event can name. */
const RESOURCES = {
  vcpus: 'cpu', cpulimit: 'cpu', quota: 'cpu', cores: 'cpu', balloon: 'memory', shares: 'memory', 'virtio-mem': 'memory', dimm: 'memory', memory: 'memory', limit: 'memory',
};

/** The resource of an event, if it has only one. The name of a problem can contain it: `vm-101-cpu-max`. */
function resourceOfEvent({event, resource, lever, option, what}) {
  const isProblem = ['degraded', 'recovered'].includes(event);
  return resource ?? RESOURCES[lever ?? option] ?? (isProblem ? what.match(/-(cpu|memory)-/)?.[1] : undefined);
}

/** Whether an event is shown in the timeline of a resource. */
function concerns(event, resource) {
  if (event.event == 'changed') return resource in event.change.to;
  if (event.event != 'command') return (resourceOfEvent(event) ?? resource) == resource;
  const {command, at_least, resource: only} = event.order;
  if (command == 'limit') return resource in event.order;
  return command == 'hint' ? at_least.some((size) => resource in size) : ['withdraw', 'unlimit'].includes(command) && (!only || only == resource);
}

/** The reason for the size of the VM, the condition for the next change, and the trend of its need. */
function Explained({of, trend}) {
  const {acts_when, peaks = []} = of;
  return html`<ul class="explained">
    ${of.why && html`<li><strong><${TextWithCommands} text=${sentence(of.why)} />.</strong></li>`}
    ${acts_when && html`<li>The agent acts when${' '}<${TextWithCommands} text=${acts_when} />.</li>`}
    ${peaks.map((peak) => html`<li>Usually needs ${tagged(peak.needs)} from ${peak.at}, ${peak.days}.</li>`)}
    ${trend?.reaches_max && html`<li>If its need continues to grow, it reaches the maximum about <${Time} at=${trend.reaches_max} />.</li>`}
  </ul>`;
}

/** The settings that limit the agent, with the commands that change them, and advice. */
function Doctor({vm}) {
  const {data, problem} = useData(`${place(vm)}/doctor`, JSON.stringify([vm.pending, vm.ranges?.map(({max, hindrance}) => [max, hindrance?.code])]));
  const found = data?.vms.find((one) => one.vmid == vm.vmid);
  const findings = found && [...found.faults, ...(found.power_cycle ? [found.power_cycle] : []), ...found.attention, ...(found.hints ?? [])];
  if (found?.gains) findings.push(`to let the agent scale this VM further while it runs, use \`vm-autoscale prepare ${vm.vmid}\``);
  return html`<section class="card">
    <h2>Settings and advice</h2>
    <${Failure} problem=${problem} />
    ${!data && !problem && html`<p class="soft" role="status">Examining the VM…</p>`}
    ${findings?.map((text) => html`<p key=${text}><${TextWithCommands} text=${sentence(text)} /></p>`)}
    ${findings?.length == 0 && html`<p class="soft">No setting of this guest prevents scaling.</p>`}
  </section>`;
}

// The overview of the node: its resources, problems, recommended changes, and all VMs.

import {html, useState} from './preact.js';
import {useData} from './live.js';
import {Apply, resourceOf} from './actions.js';
import {Gauge, Name, Notice, Reading, Time, amount, named, sentence, size, tagged} from './show.js';

/** Reasons that only say that the guest has what it needs. */
const FITS = ['fits', 'keeps_size', 'at_min', 'first_low_reading', 'keeps_margin'];

export function Overview({live, session}) {
  const {state, news} = live;
  if (!state) return live.problem ? null : html`<p class="soft" role="status">Asking the agent…</p>`;
  return html`<h1>${session.node}</h1>
    <${Problems} state=${state} />
    ${state.host && html`<${Room} state=${state} />`}
    <${Recommendations} news=${`${news} ${recommended(state)}`} refresh=${live.refresh} />
    <${Vms} vms=${state.vms} />`;
}

/** A text that changes when a recommendation changes. */
const recommended = ({vms}) => vms.map((vm) => `${vm.cpu.recommended} ${vm.memory.recommended}`).join();

/** The total allocation of the managed VMs, and its difference from their maximum. */
export function Given({vms, resource}) {
  const unit = resource == 'cpu' ? 'cores' : 'MiB';
  const known = vms.map((vm) => vm[resource]).filter((of) => of.allocation != null);
  if (!known.length) return vms.length > 0 && `The ${resource == 'cpu' ? 'CPU' : 'memory'} that the managed VMs have is unknown.`;
  const sum = (amounts) => amounts.reduce((all, one) => all + one, 0);
  const less = sum(known.map((of) => (of.max ?? of.allocation) - of.allocation));
  return html`Managed VMs have ${amount(unit, sum(known.map((of) => of.allocation)))}${less > 0 && html`, <strong>${amount(unit, less)}</strong> less than their maximum`}.
    ${known.length < vms.length && ` Not counted: ${vms.length - known.length} whose size is unknown.`}`;
}

/** The resources of the node, their usage, and the share of the managed VMs. */
function Room({state: {host, vms}}) {
  const free = host.memory_available.known?.value;
  const card = (title, unit, resource, used, total, more) => html`<section class="card room">
    <h2>${title}</h2>
    <p class="figure"><strong>${size(unit, used)}</strong> of ${amount(unit, total)} in use</p>
    <${Gauge} of=${{need: used, allocation: total, max: total}} />
    <p class="soft"><${Given} vms=${vms} resource=${resource} />${more}</p>
  </section>`;
  const promised = host.memory_promised > 0 && ` VMs were promised ${amount('MiB', host.memory_promised)} more.`;
  return html`<div class="cards even">
    ${card('CPU', 'cores', 'cpu', host.cpu_used.known?.value, host.cpus)}
    ${card('Memory', 'MiB', 'memory', free == null ? null : host.memory_total - free, host.memory_total, promised)}
  </div>`;
}

function Problems({state: {problems = [], releases = [], agent, vms}}) {
  const name = (id) => named(vms.find((vm) => vm.vmid == id) ?? {vmid: id});
  return html`${agent?.config_rejected &&
    html`<${Notice} kind="bad">The current configuration file is not active: ${agent.config_rejected}<//>`}
    ${problems.map(
      ({what, vm, since, why}) => html`<${Notice} kind="warn" key=${what}>
        ${vm && html`<a href=${`#/vm/${vm}`}>${sentence(name(vm))}</a>: `}${vm ? why : sentence(why)} <small>since <${Time} at=${since} /></small>
      <//>`,
    )}
    ${releases.map(
      ({vmid, by, why}) => html`<${Notice} key=${vmid}>The release of ${name(vmid)} by ${by} waits: ${why}<//>`,
    )}`;
}

/** The number of VMs whose recommendations are shown at first. The permissions for each are a request. */
const AT_FIRST = 10;

/** The recommended changes, with a button for users with permission to apply them. */
function Recommendations({news, refresh}) {
  const [most, setMost] = useState(AT_FIRST);
  const {data = []} = useData('recommendations', news);
  const byVm = Map.groupBy(data, ({vm}) => vm);
  if (!data.length) return null;
  return html`<section class="card">
    <h2>Recommended changes <span class="count">${data.length}</span></h2>
    <ul class="plain">
      ${[...byVm].slice(0, most).map(([vmid, all]) => html`<${OfVm} key=${vmid} ...${{vmid, all, refresh}} />`)}
    </ul>
    ${byVm.size > most && html`<button type="button" onClick=${() => setMost(most + AT_FIRST)}>More</button>`}
  </section>`;
}

/** The recommended changes of one VM. The permissions are requested only once. */
function OfVm({vmid, all, refresh}) {
  const {data} = useData(`session?vmid=${vmid}`);
  const may = new Set(data?.may);
  return all.map((one) => html`<${Recommendation} key=${resourceOf(one)} ...${{one, may, refresh}} />`);
}

export function Recommendation({one, may, refresh}) {
  // The list of VMs can be newer than the recommendation, so the VM is taken from the recommendation.
  const vm = {kind: one.kind, vmid: one.vm, name: one.name};
  return html`<li class="recommendation">
    <div>
      <a href=${`#/vm/${one.vm}`}><${Name} vm=${vm} /></a>
      <span class="step">${tagged(one.from)} → <strong>${tagged(one.to)}</strong></span>
      <p class="soft">${sentence(one.why)}</p>
    </div>
    <${Apply} one=${one} vm=${vm} may=${may} after=${refresh} />
  </li>`;
}

const ORDERS = {
  vm: (vm) => vm.vmid,
  cpu: (vm) => -(vm.cpu.need ?? -1),
  memory: (vm) => -(vm.memory.need ?? -1),
  why: (vm) => -needsAttention(vm),
};

const isNotable = ({tone}) => tone != 'calm';
const needsAttention = (vm) => isNotable(vm.cpu) || isNotable(vm.memory) || vm.pending.length > 0;

/**
 * The VMs: need, allocation, maximum, and reason. The address contains the search text and the order. If the VMs are
 * those of the cluster, `own` is the name of this node: its VMs have a page here.
 */
export function Vms({vms, own}) {
  const [view, query = ''] = location.hash.split('?');
  const [asked, setAsked] = useState(Object.fromEntries(new URLSearchParams(query)));
  const ask = (more) => {
    const all = {...asked, ...more};
    setAsked(all);
    history.replaceState(null, '', `${view || '#/'}?${new URLSearchParams(all)}`);
  };
  const {q = '', by = 'vm'} = asked;
  const key = ORDERS[by] ?? ORDERS.vm;
  const isFound = (vm) => `${vm.vmid} ${vm.name} ${own ? vm.node : ''}`.toLowerCase().includes(q.toLowerCase().trim());
  const found = vms.filter(isFound).sort((a, b) => key(a) - key(b));
  const head = (name, label) => html`<th role="columnheader" scope="col" aria-sort=${by != name ? 'none' : name == 'vm' ? 'ascending' : 'descending'}>
    <button type="button" class="bare" onClick=${() => ask({by: name})}>${label}</button>
  </th>`;
  return html`<section class="card">
    <div class="bar">
      <h2>Managed VMs <span class="count">${vms.length}</span></h2>
      ${vms.length > 5 &&
      html`<input type="search" placeholder="Find a VM" aria-label="Find a VM" value=${q} onInput=${(e) => ask({q: e.target.value})} />`}
    </div>
    ${!vms.length &&
    html`<p class="soft">No VM that you may see is managed. Opt one in on its node: <code>vm-autoscale manage 101</code></p>`}
    ${vms.length > 0 &&
    html`<table class="vms" role="table" aria-label="Managed VMs">
      <thead role="rowgroup">
        <tr role="row">${head('vm', 'VM')}${head('cpu', 'CPU')}${head('memory', 'Memory')}${head('why', 'Why')}</tr>
      </thead>
      <tbody role="rowgroup">
        ${found.map((vm) => html`<${Row} key=${`${vm.vmid} ${vm.node}`} vm=${vm} own=${own} />`)}
      </tbody>
    </table>`}
    ${vms.length > 0 && !found.length && html`<p class="soft" role="status">No VM matches.</p>`}
  </section>`;
}

/** The reasons for which a VM does not have what it needs, and the settings that wait for a power cycle. */
function Waiting({vm}) {
  const all = vm.cpu.why == vm.memory.why ? [['', vm.cpu]] : [['CPU: ', vm.cpu], ['Memory: ', vm.memory]];
  const notable = all.filter(([, of]) => !FITS.includes(of.reason.code));
  return html`${notable.map(([label, of]) => html`<p key=${label} class=${isNotable(of) ? '' : 'soft'}>${label}${label ? of.why : sentence(of.why)}</p>`)}
    ${vm.pending.length > 0 && html`<p>Waits for a power cycle: ${vm.pending.join(', ')}</p>`}
    ${!notable.length && !vm.pending.length && html`<p class="soft">Has what it needs</p>`}`;
}

function Row({vm, own}) {
  const name = html`<${Name} vm=${vm} />`;
  return html`<tr role="row">
    <th role="rowheader" scope="row">
      ${own && vm.node != own ? name : html`<a href=${`#/vm/${vm.vmid}`}>${name}</a>`}
      ${own && html` <span class="soft">on ${vm.node}</span>`}
    </th>
    <td role="cell"><${Sizes} label="CPU" of=${vm.cpu} /></td>
    <td role="cell"><${Sizes} label="Memory" of=${vm.memory} /></td>
    <td role="cell" class="why">
      <${Waiting} vm=${vm} />
    </td>
  </tr>`;
}

/** `3.6 of 4 cores · up to 8`, with a gauge. */
function Sizes({label, of}) {
  return html`<div class="sizes">
    <${Gauge} of=${of} />
    <p><span class="label">${label} </span><strong><${Reading} unit=${of.unit} value=${of.need} reading=${of.readings.need} /></strong>
      ${' '}of <${Reading} unit=${of.unit} value=${of.allocation} reading=${of.readings.allocation} form=${amount} />
      ${of.max != null && html`<span class="soft"> · up to ${size(of.unit, of.max)}</span>`}</p>
  </div>`;
}

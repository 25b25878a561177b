// The views of the cluster, of the node's events, and of the results of `doctor`.

import {html, useState} from './preact.js';
import {useData} from './live.js';
import {Given, Vms} from './overview.js';
import {Events, Failure, Name, Notice, Time, TextWithCommands, sentence, tagged} from './show.js';

const Waits = ({for: what}) => html`<p class="soft" role="status">${what}…</p>`;

/** The agents of all nodes, the VMs without an agent that takes care of them, and all managed VMs. */
export function Cluster({live, session}) {
  // There are no events from other nodes, so the data is also loaded once a minute.
  const when = `${live.news} ${live.at?.slice(0, 16)}`;
  const {data, problem} = useData('cluster', when);
  if (!data) return problem ? html`<${Failure} problem=${problem} />` : html`<${Waits} for="Asking the cluster" />`;
  const amiss = data.vms.filter((vm) => vm.attention.length);
  return html`<h1>Cluster</h1>
    <${Failure} problem=${problem} />
    <div class="cards three">
      ${data.nodes.map(
        ({node, agent, attention}) => html`<section class="card checks" key=${node}>
          <h2>${node}</h2>
          ${agent && html`<p class="soft">vm-autoscale ${agent.agent}, runs since <${Time} at=${agent.started} /></p>`}
          ${agent?.load && html`<${Load} load=${agent.load} at=${agent.written} />`}
          ${attention.map((text) => html`<${Notice} kind="warn" key=${text}>${sentence(text)}<//>`)}
          ${!attention.length && html`<${Notice} kind="good">Works<//>`}
        </section>`,
      )}
    </div>
    ${amiss.length > 0 &&
    html`<section class="card checks">
      <h2>VMs that need attention <span class="count">${amiss.length}</span></h2>
      ${amiss.map(
        ({vmid, node, attention}) => html`<${Notice} kind="warn" key=${vmid}><strong>${vmid}</strong> on ${node ?? 'no node'}: ${attention.join('; ')}<//>`,
      )}
    </section>`}
    <${Guests} when=${when} own=${session.node} />`;
}

/** The managed VMs of all nodes as reported by the agent of each node, with the recommended sizes. */
function Guests({when, own}) {
  const {data, problem} = useData('cluster/guests', when);
  if (!data) return problem ? html`<${Failure} problem=${problem} />` : html`<${Waits} for="Asking for the sizes of all VMs" />`;
  return html`<${Failure} problem=${problem} />
    ${data.missing.map(({node, why}) => html`<${Notice} kind="warn" key=${node}>${node} does not report the sizes of its VMs: ${why}.<//>`)}
    ${data.vms.length > 0 &&
    html`<section class="card">
      ${['cpu', 'memory'].map((resource) => html`<p key=${resource}><${Given} vms=${data.vms} resource=${resource} /></p>`)}
    </section>`}
    <${Vms} vms=${data.vms} own=${own} />`;
}

/** The need and the allocation of the managed VMs of a node. Each agent reports them once an hour. */
const Load = ({load, at}) => html`<p>${load.guests} managed ${load.guests == 1 ? 'VM' : 'VMs'}</p>
  ${load.sums.map(({need, allocation}) => html`<p><strong>${tagged(need)}</strong> needed of ${tagged(allocation)}</p>`)}
  <p class="soft">at <${Time} at=${at} /></p>`;

/** The largest number of events in a response. */
const MOST_EVENTS = 2000;

/** The button that shows older events, if there can be some. */
export function Older({events, last, setLast}) {
  if (events?.length != last) return null;
  if (last == MOST_EVENTS) return html`<p class="soft">These are the last ${MOST_EVENTS} events. <code>vm-autoscale history</code> shows older ones.</p>`;
  return html`<button type="button" onClick=${() => setLast(Math.min(last * 5, MOST_EVENTS))}>Older</button>`;
}

/** The events of the node, with the users who sent commands. */
export function History({live}) {
  const [last, setLast] = useState(100);
  const [sought, setSought] = useState('');
  const {data, problem} = useData(`events?last=${last}`, live.news);
  const found = data?.filter((event) => event.text.toLowerCase().includes(sought.toLowerCase().trim()));
  return html`<h1>Events of the node</h1>
    <section class="card">
      <div class="bar">
        <p class="soft">Each change with its reason and outcome, and each command with its user.</p>
        <input type="search" placeholder="Find" aria-label="Find in what happened" value=${sought} onInput=${(e) => setSought(e.target.value)} />
      </div>
      <${Failure} problem=${problem} />
      ${found ? html`<${Events} events=${found} withVm none=${sought ? 'No event matches.' : undefined} />` : !problem && html`<${Waits} for="Reading the history" />`}
      <${Older} ...${{events: data, last, setLast}} />
    </section>`;
}

/** The checks of the node and its VMs, with the commands that allow more live changes. */
export function Doctor() {
  const [round, setRound] = useState(0);
  const {data, problem, when} = useData('doctor', round);
  if (!data) return problem ? html`<${Failure} problem=${problem} />` : html`<${Waits} for="Examining the node and its VMs, which takes some seconds" />`;
  const {node, notes, attention, vms, summary} = data;
  const line = (kind, text) => html`<${Notice} kind=${kind} key=${text}><${TextWithCommands} text=${sentence(text)} /><//>`;
  // The checks of the node also name the problems of VMs: `VM 101: …`.
  const hasProblem = ({vmid}) => node.some(({ok, message}) => !ok && message.match(/^(?:VM|CT) (\d+): /)?.[1] == vmid);
  const isAmiss = (vm) => vm.faults.length || vm.attention.length;
  const sound = vms.filter((vm) => !isAmiss(vm) && !hasProblem(vm));
  const link = (vm) => html`<a href=${`#/vm/${vm.vmid}`}><${Name} vm=${vm} /></a>`;
  return html`<h1>Doctor</h1>
    <section class="card checks">
      <div class="bar">
        <h2>Node <span class="soft">${summary.pass} pass, ${summary.warn} warn, ${summary.fail} fail</span></h2>
        <button type="button" onClick=${() => setRound(round + 1)}>${when == round ? 'Examine again' : 'Examining…'}</button>
      </div>
      <${Failure} problem=${problem} />
      ${node.filter(({ok}) => !ok).map(({message}) => line('bad', message))} ${attention.map((text) => line('warn', text))}
      ${notes.map((note) => line('info', note))} ${node.filter(({ok}) => ok).map(({message}) => line('good', message))}
    </section>
    ${vms.filter(isAmiss).map(
      (vm) => html`<section class="card checks" key=${vm.vmid}>
        <h2>${link(vm)}</h2>
        ${vm.faults.map((text) => line('bad', text))} ${vm.attention.map((text) => line('warn', text))}
      </section>`,
    )}
    ${sound.length > 0 &&
    html`<section class="card">
      <h2>No fault found <span class="count">${sound.length}</span></h2>
      <ul class="names">${sound.map((vm) => html`<li key=${vm.vmid}>${link(vm)}</li>`)}</ul>
    </section>`}`;
}

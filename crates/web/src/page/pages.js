// The results of `doctor`, and the button for older events.

import {html, useState} from './preact.js';
import {useData} from './live.js';
import {Failure, Name, Notice, TextWithCommands, sentence} from './show.js';

const Waits = ({for: what}) => html`<p class="soft" role="status">${what}…</p>`;

/** The largest number of events in a response. */
const MOST_EVENTS = 2000;

/** The button that shows older events, if there can be some. */
export function Older({events, last, setLast}) {
  if (events?.length != last) return null;
  if (last == MOST_EVENTS) return html`<p class="soft">These are the last ${MOST_EVENTS} events. <code>vm-autoscale history</code> shows older ones.</p>`;
  return html`<button type="button" onClick=${() => setLast(Math.min(last * 5, MOST_EVENTS))}>Older</button>`;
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

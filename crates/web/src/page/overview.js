// @ts-check
// The start page: the managed guests, what needs a person, what the node gains, and all guests.

import {html} from './preact.js';
import {Attention} from './attention.js';
import {Loading, Updating} from './controls.js';
import {counted, useOverview} from './data.js';
import {Gain} from './gain.js';
import {Guests} from './guests.js';
import {Ranges} from './ranges.js';
import {Recommendations} from './recommendations.js';
import {Failure, TextWithCommands} from './show.js';
import {Verdicts} from './verdicts.js';

/** @param {import('./types.js').View} view */
export function Overview({live, session}) {
  const {overview, guests, problem, askedAt} = useOverview({live, session});
  const {state, news, refresh} = live;
  if (!state) return live.problem ? null : html`<${Loading} what="Asking the agent" />`;
  const recommended = state.vms.map((vm) => `${vm.cpu.recommended} ${vm.memory.recommended}`).join();
  const managed = guests?.filter((guest) => guest.managed).length;
  return html`<h1 class="node">${session.node} ${guests && html`<small class="soft">${counted(guests.length, 'guest')}, ${managed || 'none'} managed</small>`}</h1>
    <${Updating} askedAt=${askedAt} />
    ${guests && html`<${Ranges} guests=${guests} />`}
    <div class="summary">
      <section class="card">
        <${Attention} state=${state} guests=${guests} />
        <${Recommendations} news=${`${news} ${recommended}`} refresh=${refresh} />
        ${guests && html`<${Verdicts} guests=${guests} />`}
      </section>
      <section class="card">
        <${Failure} problem=${problem} />
        ${overview ? html`<${Gain} nodes=${[{overview, guests}]} more=${overview.more_guests} />` : !problem && html`<${Loading} what="Measuring all guests" />`}
      </section>
    </div>
    ${guests && html`<${Guests} guests=${guests} />`}
    ${overview?.report.notes.map((note) => html`<p class="soft" key=${note}><${TextWithCommands} text=${note} /></p>`)}`;
}

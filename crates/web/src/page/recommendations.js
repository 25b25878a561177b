// @ts-check
// The recommended changes that wait for approval.

import {html, useState} from './preact.js';
import {useData} from './live.js';
import {Apply, resourceOf} from './actions.js';
import {Name, sentence, tagged} from './show.js';
/** @import {Live, Recommended, Schemas} from './types.js' */

/** The number of VMs whose recommendations are shown at first. The permissions for each are a request. */
const AT_FIRST = 2;

/**
 * The recommended changes, with a button for users with permission to apply them.
 * @param {Pick<Live, 'news' | 'refresh'>} props
 */
export function Recommendations({news, refresh}) {
  const [most, setMost] = useState(AT_FIRST);
  /** @type {{data?: Recommended[]}} */
  const {data = []} = useData('recommendations', news);
  const byVm = Map.groupBy(data, ({vm}) => vm);
  if (!data.length) return null;
  return html`<section class="recommended">
    <h2>Recommended changes <span class="count">${data.length}</span></h2>
    <ul class="plain">
      ${[...byVm].slice(0, most).map(([vmid, all]) => html`<${OfVm} key=${vmid} ...${{vmid, all, refresh}} />`)}
    </ul>
    ${byVm.size > most && html`<button type="button" onClick=${() => setMost(most + 10)}>More</button>`}
  </section>`;
}

/**
 * The recommended changes of one VM. The permissions are requested only once.
 * @param {{vmid: number, all: Recommended[], refresh: Live['refresh']}} props
 */
function OfVm({vmid, all, refresh}) {
  /** @type {{data?: Schemas['session']}} */
  const {data} = useData(`session?vmid=${vmid}`);
  const may = new Set(data?.may);
  return all.map((one) => html`<${Recommendation} key=${resourceOf(one)} ...${{one, may, refresh}} />`);
}

/** @param {{one: Recommended, may: Set<string>, refresh: Live['refresh']}} props */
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

// @ts-check
// Finds a guest on any node, and shows its page.

import {html} from './preact.js';
import {Loading, Updating} from './controls.js';
import {RESOURCES, guestOf, useApi, useKept, useOverview, useRound} from './data.js';
import {Back, Guest} from './guest.js';
import {Failure, place} from './show.js';
import {Unmanaged} from './unmanaged.js';
/** @import {View} from './types.js' */

/** The interval at which the state of a guest of another node is read, in milliseconds. Its events do not come to this node. */
const STATE_EVERY = 5000;

/** @param {View & {vmid: string, query: URLSearchParams}} props */
export function AnyGuest({vmid, query, live, session}) {
  const isIt = (/** @type {{vmid: number}} */ one) => one.vmid === Number(vmid);
  const here = useOverview({live, session});
  const stateHere = live.state?.vms.find((vm) => isIt(vm) && vm.node === session.node);
  const needHere = here.guests?.find(isIt);
  const listed = useKept('cluster-overview', session)?.nodes.flatMap(({report}) => report.guests).find(isIt);
  const isElsewhere = session.in_cluster && !stateHere && !needHere && Boolean(here.guests || here.problem || (listed && listed.node !== session.node));

  // A report costs each node seconds, so a cheaper request finds out that a node has failed.
  const silent = useApi('cluster-vms', isElsewhere ? 'cluster/guests' : undefined, useRound(STATE_EVERY)).data?.missing.filter((one) => !('no_agent' in one)) ?? [];
  const all = useApi('report', isElsewhere ? 'cluster/report' : undefined, `${useRound(60000)} ${silent.map(({node}) => node)}`);
  const needThere = all.data ? all.data.guests.find(isIt) : isElsewhere ? listed : undefined;
  const there = useApi('explain', needThere?.managed ? place(needThere) : undefined, useRound(STATE_EVERY));
  const isReleased = there.problem?.status === 404;
  const vm = stateHere ?? (isReleased ? undefined : there.data);
  const guest = needHere ?? (needThere && guestOf({...needThere, managed: needThere.managed && !isReleased}, vm));

  const failure = html`<${Failure} problem=${all.problem ?? (!isReleased && there.problem)} />`;
  const updating = html`<${Updating} askedAt=${isElsewhere ? all.askedAt : here.askedAt} />`;
  if (vm) {
    const news = stateHere ? live.news : [live.news, ...RESOURCES.map((resource) => vm[resource].outcome_at)].join();
    return html`${failure}${updating}<${Guest} ...${{vm, guest, query}} live=${{...live, news}} />`;
  }
  const failed = silent.find(({node}) => node === guest?.node);
  if (failed) return html`<${Back} /><h1>Guest ${vmid}</h1><${Failure} problem=${{message: `no answer from ${failed.node}: ${failed.why}`}} />`;
  if (guest && !guest.managed) return html`${failure}${updating}<${Unmanaged} ...${{guest, query, live, session}} />`;
  if (all.problem || there.problem) return html`<${Back} />${failure}`;
  if (guest || !(isElsewhere ? all.data : here.guests)) return here.problem ? html`<${Failure} problem=${here.problem} />` : html`<${Loading} what="Measuring all guests" />`;
  return html`<${Back} /><h1>Guest ${vmid}</h1>
    <p>Guest ${vmid} is not on ${all.data?.nodes.join(', ') ?? session.node}, or you may not see it.</p>
    ${all.data?.unanswered.map(({node, why}) => html`<p class="soft" key=${node}>No answer from ${node}: ${why}.</p>`)}`;
}

// Names for the types of the API. `npm run check` generates api.d.ts from docs/openapi.json.

import type {components} from './api.js';

export type Schemas = components['schemas'];
export type Overview = Schemas['overview'];
export type Need = Schemas['report']['guests'][number];
export type Resource = Schemas['resource'];
export type Range = NonNullable<Schemas['vm']['ranges']>[number];
export type Recommended = Schemas['recommendations'][number];

/** A guest of the report. `state` is the agent's latest decision about a managed one, and `may` has the user's permitted actions. */
export type Guest = Need & {state?: Schemas['vm']; last?: Overview['last_changes'][number]; may?: string[]};

/** The answer to a command. */
export type Answer<Name extends keyof Schemas> = Schemas[Name] & {printout?: Schemas['printout']; waits?: string};

/** The result of `useSession`. */
export type Session = Omit<Schemas['session'], 'may'> & {may: Set<string>};

/** The result of `useLive`. A user who may not see the node gets only the guests of the state. */
export interface Live {
  state?: Partial<Schemas['status']> & Pick<Schemas['status'], 'vms'>;
  problem?: Error;
  news: number;
  refresh(outcome?: {kind: string; text: string}): void;
}

/** The properties of each view. */
export interface View {
  live: Live;
  session: Session;
}

/** The event of an input field or a selection list. */
export type FieldEvent = {currentTarget: HTMLInputElement};

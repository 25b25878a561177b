// @ts-check
// Continues a timeline with the newest reading, because the agent stores a sample only at the end of its minute.

import {useMemo} from './preact.js';
import {now} from './live.js';
/** @import {Schemas} from './types.js' */

/** A new chart ends the selection of a time span, so the need must change by one of this many parts of the allocation. */
const PARTS = 10;

/**
 * The `times` and the `series` of a timeline, with one more entry for the `present` state if it `endsNow`.
 * @param {number[] | undefined} times
 * @param {Record<string, unknown> | undefined} series
 * @param {boolean} endsNow
 * @param {Schemas['vm']['cpu']} present
 */
export function useLatest(times, series, endsNow, {need, allocation}) {
  const level = need != null && allocation ? Math.round((PARTS * need) / allocation) : null;
  return useMemo(() => {
    if (!times?.length || !series || !endsNow || need == null || allocation == null) return {times, series};
    /** @type {Record<string, number>} */
    const newest = {need, peak: need, has: allocation};
    const columns = Object.entries(series).map(([name, column]) => [name, Array.isArray(column) ? [...column, newest[name] ?? column.at(-1)] : column]);
    const minute = 60 * Math.floor(now() / 60000);
    return {times: [...times, Math.max(minute, times[times.length - 1] + 1)], series: Object.fromEntries(columns)};
  }, [times, series, endsNow, level, allocation]);
}

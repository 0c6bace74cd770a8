import type { HAPlan, HAProtection, HAStatus } from "@/api/wire";

/** The server's verdicts on whether HA would recover a guest ("protected" if it would), the most urgent first. */
const verdicts = ["down", "unprotected", "protected", "inactive"];

/** Orders resources by their verdict. One without a verdict comes last. */
export function urgency(protection?: Pick<HAProtection, "verdict">): number {
  const index = verdicts.indexOf(protection?.verdict ?? "");
  return index < 0 ? verdicts.length : index;
}

/** The resources with the given verdict. There are none without quorum. */
export const withVerdict = ({ services }: Pick<HAStatus, "services">, verdict: string): HAProtection[] =>
  (services ?? []).flatMap(({ protection }) => (protection?.verdict === verdict ? [protection] : []));

/** Sorts the guests of a recovery plan by outcome. `others` are not requested to run under HA. */
export function outcomes({ moves, down, quorate }: Pick<HAPlan, "moves" | "down" | "quorate">) {
  const all = [...(moves ?? []), ...(down ?? [])];
  return {
    recovered: all.filter(({ wanted, to }) => wanted && to && quorate),
    stranded: all.filter(({ wanted, to }) => wanted && !(to && quorate)),
    others: all.filter(({ wanted }) => !wanted),
  };
}

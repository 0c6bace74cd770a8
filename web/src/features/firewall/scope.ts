/** The firewall of the cluster or of one guest. */
export interface Scope {
  /** The API path above options, aliases and ipset. */
  base: string;
  mayEdit: boolean;
}

export const clusterBase = "/cluster/firewall";

/** The firewall changes only by request, which causes an event. */
export const slow = { poll: 30_000 };

import { path, useGet, useResources } from "@/api";

export interface Connection {
  kind: "network" | "bridge";
  name: string;
  aclPath: string;
}

/** The guest networks, and the bridges of one online node, that the user can see. */
export function useConnections(): Connection[] {
  const node = useResources().nodes.find(({ status }) => status === "online")?.node;
  const slow = { poll: 30_000 };
  const networks = useGet<{ name: string; zone: string }[]>("/sauh/sdn/networks", undefined, slow).data ?? [];
  const bridges =
    useGet<{ iface: string }[]>(
      path`/nodes/${node ?? ""}/network`,
      { type: "bridge" },
      { ...slow, enabled: node !== undefined },
    ).data ?? [];
  return [
    ...networks.map(({ name, zone }): Connection => ({ kind: "network", name, aclPath: `/sdn/zones/${zone}/${name}` })),
    ...bridges
      .filter(({ iface }) => !networks.some(({ name }) => name === iface))
      .map(({ iface }): Connection => ({ kind: "bridge", name: iface, aclPath: `/sdn/zones/localnetwork/${iface}` })),
  ];
}

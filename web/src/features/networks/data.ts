import { useGet } from "@/api";
import type { GuestNetwork, NetworkAddress, PortForward } from "@/api/wire";

export const base = "/cluster/sdn";

export const networkAcl = (network: GuestNetwork) => `/sdn/zones/${network.zone}/${network.name}`;

export const useNetworks = () => useGet<GuestNetwork[]>(`${base}/networks`);

export const useAddresses = () => useGet<NetworkAddress[]>(`${base}/ipams/pve/status`);

export const useForwards = (vmid?: number) => useGet<PortForward[]>(`${base}/forwards`, { vmid });

import { useGet } from "@/api";
import type { GuestNetwork, NetworkAddress, PortForward } from "@/api/wire";

export const base = "/cluster/sdn";
/** The endpoints that Sauh adds to those of Proxmox VE. */
export const ownBase = "/sauh/sdn";

export const networkAcl = (network: GuestNetwork) => `/sdn/zones/${network.zone}/${network.name}`;

export const useNetworks = () => useGet<GuestNetwork[]>(`${ownBase}/networks`);

export const useAddresses = () => useGet<NetworkAddress[]>(`${base}/ipams/pve/status`);

export const useForwards = (vmid?: number) => useGet<PortForward[]>(`${ownBase}/forwards`, { vmid });

import { useIsRoot } from "@/api";
import { useDiskStorages, useFiles } from "@/features/hardware/choices";
import { pick } from "@/ui";

import { containerDefaults, type ContainerDraft } from "./containerDraft";
import { useCatalog } from "./images";
import { useIdentity, useNetworks, useNodes } from "./placement";
import { useRememberedKeys } from "./useLaunch";

/** Fills in defaults for what the user has not entered, and lists the valid choices. */
export function useContainerPlan(edits: Partial<ContainerDraft>) {
  const root = useIsRoot();
  const templates = useFiles("vztmpl");
  const catalog = useCatalog("lxc");
  const all = [...catalog.images, ...templates.files].map(({ value }) => value);
  const wanted = edits.ostemplate ?? catalog.fallback ?? (all.length === 1 ? all[0] : undefined);
  const template = templates.files.find(({ value }) => value === wanted);
  const sshkeys = useRememberedKeys();
  const { nodes, node } = useNodes("lxc", edits.node, template?.nodes);
  const storages = useDiskStorages(node, "lxc");
  const { nextId, vmid, pool, ...identity } = useIdentity(edits);
  const { bridges, withDhcp, ...network } = useNetworks(node, pool);
  const unprivileged = !root || (edits.unprivileged ?? true);
  const draft: ContainerDraft = {
    ...containerDefaults,
    sshkeys,
    ...edits,
    ...{ node, vmid, pool },
    ostemplate: all.find((value) => value === wanted) ?? "",
    storage: pick(
      edits.storage,
      storages.map(({ value }) => value),
    ),
    bridge: pick(edits.bridge, [...bridges.map(({ value }) => value), ""]),
    unprivileged,
    nesting: edits.nesting ?? unprivileged,
    start: identity.mayStart && (edits.start ?? true),
    ha: identity.mayStart && (edits.ha ?? false),
  };
  return {
    ...{ draft, root, catalog, templates, nodes, storages, bridges, withDhcp },
    ...identity,
    // The launch API, which creates and starts a guest, adds the HA resource for anyone who may start the guest.
    mayHa: identity.mayStart,
    loading: network.loading || nextId.isLoading,
    error: network.error ?? nextId.error,
  };
}

export type ContainerPlan = ReturnType<typeof useContainerPlan>;

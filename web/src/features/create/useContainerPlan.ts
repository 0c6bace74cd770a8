import { useIsRoot } from "@/api";
import { useBridges, useDiskStorages, useFiles } from "@/features/hardware/choices";
import { pick } from "@/ui";

import { containerDefaults, type ContainerDraft } from "./containerDraft";
import { useIdentity, useNodes } from "./placement";

/** Completes what the user has entered with defaults, and lists the choices that fit it. */
export function useContainerPlan(edits: Partial<ContainerDraft>) {
  const root = useIsRoot();
  const templates = useFiles("vztmpl");
  const only = templates.files.length === 1 ? templates.files[0] : undefined;
  const template = templates.files.find(({ value }) => value === edits.ostemplate) ?? only;
  const { nodes, node } = useNodes("lxc", edits.node, template?.nodes);
  const storages = useDiskStorages(node, "lxc");
  const { bridges, ...network } = useBridges(node);
  const { nextId, vmid, pool, ...identity } = useIdentity(edits);
  const unprivileged = !root || (edits.unprivileged ?? true);
  const draft: ContainerDraft = {
    ...containerDefaults,
    ...edits,
    ...{ node, vmid, pool },
    ostemplate: template?.value ?? "",
    storage: pick(
      edits.storage,
      storages.map(({ value }) => value),
    ),
    bridge: pick(edits.bridge, [...bridges.map(({ value }) => value), ""]),
    unprivileged,
    nesting: edits.nesting ?? unprivileged,
    start: identity.mayStart && (edits.start ?? true),
    ha: identity.mayHa && (edits.ha ?? false),
  };
  return {
    ...{ draft, root, templates, nodes, storages, bridges },
    ...identity,
    loading: network.loading || nextId.isLoading,
    error: network.error ?? nextId.error,
  };
}

export type ContainerPlan = ReturnType<typeof useContainerPlan>;

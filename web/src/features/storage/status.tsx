import { Stack, Text } from "@mantine/core";

import { path, type Resources, splitList, useCan, useGet } from "@/api";
import type { StorageInfo } from "@/api/wire";
import { t } from "@/i18n";
import { sentence, Status } from "@/ui";

import type { Place, StorageConfig } from "./storages";

export interface NodeState extends Place {
  online: boolean;
  active: boolean;
  used?: number;
  total?: number;
  available?: number;
}

/** The storage on each node for which it is configured. */
export function nodeStates(config: StorageConfig, { nodes, storages }: Resources): NodeState[] {
  const only = splitList(config.nodes);
  return nodes
    .filter(({ node }) => only.length === 0 || only.includes(node))
    .map(({ node, status }) => {
      const row = storages.find((one) => one.node === node && one.storage === config.storage);
      const active = !config.disable && row?.status === "available";
      const space = active ? { used: row.disk, total: row.maxdisk, available: row.avail } : {};
      return { storage: config.storage, node, online: status === "online", active, ...space };
    });
}

/** The space of the whole storage. All nodes of a shared storage report the same space, so it counts once. */
export function totalSpace(config: StorageConfig, states: NodeState[]): { used: number; total: number } {
  const counted = states.filter(({ active }) => active).slice(0, config.shared ? 1 : undefined);
  const sum = (field: "used" | "total") => counted.reduce((all, state) => all + (state[field] ?? 0), 0);
  return { used: sum("used"), total: sum("total") };
}

/** Why a storage is inactive on a node. Only auditors may read the node's own explanation. */
export function useReason({ node, storage, online }: NodeState): string {
  const enabled = useCan()("/", "Sys.Audit") && online;
  const { data } = useGet<StorageInfo[]>(path`/sauh/nodes/${node}/storage`, undefined, { enabled });
  if (!online) return t("The node is offline.");
  const reason = data?.find((one) => one.storage === storage)?.reason;
  return reason ? sentence(reason) : t("The node cannot access the storage.");
}

function Reason({ state, withNode }: { state: NodeState; withNode?: boolean }) {
  const reason = useReason(state);
  return (
    <Text size="xs" c="dimmed" maw={340} style={{ overflowWrap: "anywhere" }}>
      {withNode ? `${state.node}: ${reason}` : reason}
    </Text>
  );
}

interface StatusProps {
  config: StorageConfig;
  states: NodeState[];
}

export function StorageBadge({ config, states }: StatusProps) {
  const active = states.filter((state) => state.active).length;
  if (config.disable) return <Status tone="neutral">{t("Disabled")}</Status>;
  if (active === 0) return <Status tone="bad">{t("Inactive")}</Status>;
  if (active === states.length) return <Status tone="good">{t("Active")}</Status>;
  return <Status tone="warn">{t("Active on {{active}} of {{total}}", { active, total: states.length })}</Status>;
}

/** The badge, with the reason of the first node on which the storage is inactive. */
export function StorageStatus({ config, states }: StatusProps) {
  const inactive = config.disable ? undefined : states.find(({ active }) => !active);
  return (
    <Stack gap={2} align="flex-start">
      <StorageBadge config={config} states={states} />
      {inactive && <Reason state={inactive} withNode={states.length > 1} />}
    </Stack>
  );
}

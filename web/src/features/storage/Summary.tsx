import { Group, SimpleGrid } from "@mantine/core";

import { splitList } from "@/api";
import { describeRetention } from "@/features/backup/retention";
import { t } from "@/i18n";
import {
  Chart,
  DataTable,
  Empty,
  formatBytes,
  fromSamples,
  Loaded,
  NodeLink,
  Panel,
  Properties,
  TimeRange,
  Usage,
  useHistory,
  yesNo,
} from "@/ui";

import { type NodeState, StorageStatus } from "./status";
import {
  backendNames,
  contentName,
  contentsOf,
  locationOf,
  type Place,
  placePath,
  type StorageConfig,
  typeName,
} from "./storages";

function History({ place }: { place: Place }) {
  const query = useHistory(placePath(place));
  return (
    <>
      <Group justify="flex-end">
        <TimeRange />
      </Group>
      <Loaded query={query}>
        {(samples) => (
          <Chart
            title={t("Usage on {{node}}", { node: place.node })}
            {...fromSamples(samples, { used: t("Used"), total: t("Size") })}
            format={formatBytes}
            height={200}
            binary
          />
        )}
      </Loaded>
    </>
  );
}

interface Props {
  config: StorageConfig;
  states: NodeState[];
  current?: NodeState;
}

export function Summary({ config, states, current }: Props) {
  return (
    <>
      <SimpleGrid cols={{ base: 1, md: 2 }}>
        <Panel title={t("Nodes")} flush>
          <DataTable
            label={t("Nodes")}
            rows={states}
            rowKey={({ node }) => node}
            empty={<Empty title={t("None of the storage's nodes is in the cluster.")} />}
            columns={[
              { title: t("Node"), render: ({ node }) => <NodeLink node={node} /> },
              { title: t("Status"), render: (state) => <StorageStatus config={config} states={[state]} /> },
              {
                title: t("Usage"),
                width: "38%",
                render: ({ node, used, total }) => (
                  <Usage used={used} total={total} label={t("Usage on {{node}}", { node })} />
                ),
              },
            ]}
          />
        </Panel>
        <Panel title={t("Configuration")}>
          <Properties
            rows={[
              [t("Type"), typeName(config.type)],
              [t("Backend"), config.backend && backendNames()[config.backend]],
              [t("Location"), locationOf(config)],
              [t("Content"), contentsOf(config).map(contentName).join(", ") || t("None")],
              [t("Nodes"), splitList(config.nodes).join(", ") || t("All")],
              [t("Shared"), yesNo(config.shared)],
              [t("Thin provisioning"), config.type === "zfspool" && yesNo(config.sparse)],
              [t("Block size of new disks"), config.blocksize],
              [t("Wipe deleted disks"), config.type === "lvm" && yesNo(config.saferemove)],
              [t("Mount options"), config.options],
              [t("Monitors"), config.monhost],
              [t("Ceph user"), config.type === "rbd" && config.username],
              [t("Retention"), contentsOf(config).includes("backup") && describeRetention(config["prune-backups"])],
            ]}
          />
        </Panel>
      </SimpleGrid>
      {current?.online && !config.disable && <History place={current} />}
    </>
  );
}

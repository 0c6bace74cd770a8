import { Text } from "@mantine/core";
import { IconListTree } from "@tabler/icons-react";

import { path, useGet } from "@/api";
import { t } from "@/i18n";
import {
  CloseAction,
  DataTable,
  Dialog,
  formatNumber,
  Loaded,
  Notice,
  openDialog,
  Panel,
  Properties,
  sentence,
  Status,
  type Tone,
  Usage,
} from "@/ui";

import { CreateZfsDialog } from "./CreateZfsDialog";
import { disksPath, slowPoll } from "./model";
import { PoolPanel } from "./PoolPanel";

interface ZfsPool {
  name: string;
  size: number;
  alloc: number;
  health: string;
}

interface Vdev {
  name: string;
  /** Missing for a heading, such as "logs" or "spares". */
  state?: string;
  read: number;
  write: number;
  cksum: number;
  msg: string;
  children?: Vdev[];
}

interface ZfsStatus {
  state: string;
  status?: string;
  action?: string;
  scan?: string;
  errors: string;
  children: Vdev[] | null;
}

function Health({ state }: { state: string }) {
  const states: Record<string, [Tone, string]> = {
    ONLINE: ["good", t("Online")],
    DEGRADED: ["warn", t("Degraded")],
    OFFLINE: ["warn", t("Offline")],
    FAULTED: ["bad", t("Faulted")],
    UNAVAIL: ["bad", t("Unavailable")],
    AVAIL: ["neutral", t("Available")],
    INUSE: ["info", t("In use")],
  };
  const [tone, label] = states[state] ?? ["bad", state.charAt(0) + state.slice(1).toLowerCase()];
  return <Status tone={tone}>{label}</Status>;
}

type VdevRow = Vdev & { key: string; depth: number };

function flatten(tree: Vdev[], depth = 0, above = ""): VdevRow[] {
  return tree.flatMap((vdev) => {
    const key = `${above} ${vdev.name}`;
    return [{ ...vdev, key, depth }, ...flatten(vdev.children ?? [], depth + 1, key)];
  });
}

function errorColumn(title: string, counter: "read" | "write" | "cksum") {
  const render = (row: VdevRow) => (
    <Text inherit c={row[counter] ? "var(--bad)" : "dimmed"}>
      {row.state && formatNumber(row[counter])}
    </Text>
  );
  return { title, render, align: "right" as const, wide: true };
}

function VdevName({ row: { name, msg, depth } }: { row: VdevRow }) {
  return (
    <div style={{ paddingLeft: depth * 16, overflowWrap: "anywhere" }} title={name}>
      {name.replace("/dev/disk/by-id/", "")}
      {msg && (
        <Text size="xs" c="dimmed">
          {msg}
        </Text>
      )}
    </div>
  );
}

function StatusDialog({ node, name }: { node: string; name: string }) {
  const query = useGet<ZfsStatus>(disksPath(node, path`zfs/${name}`));

  return (
    <Dialog title={t("ZFS pool {{name}} on {{node}}", { name, node })} size="xl">
      <Loaded query={query}>
        {(pool) => (
          <>
            {pool.status && (
              <Notice tone={pool.state === "ONLINE" ? "info" : "warn"}>
                {pool.status} {pool.action}
              </Notice>
            )}
            <Properties
              rows={[
                [t("Health"), <Health key="health" state={pool.state} />],
                [t("Last scrub"), !pool.scan || pool.scan === "none requested" ? t("Never") : sentence(pool.scan)],
                [t("Data errors"), pool.errors === "No known data errors" ? t("None") : pool.errors],
              ]}
            />
            <Panel flush>
              <DataTable
                label={t("Devices")}
                rows={flatten(pool.children ?? [])}
                rowKey={(row) => row.key}
                columns={[
                  { title: t("Device"), render: (row) => <VdevName row={row} /> },
                  { title: t("Health"), render: (row) => row.state && <Health state={row.state} /> },
                  errorColumn(t("Read errors"), "read"),
                  errorColumn(t("Write errors"), "write"),
                  errorColumn(t("Checksum errors"), "cksum"),
                ]}
                empty={null}
              />
            </Panel>
          </>
        )}
      </Loaded>
      <CloseAction />
    </Dialog>
  );
}

export function ZfsPools({ node }: { node: string }) {
  return (
    <PoolPanel
      title={t("ZFS pools")}
      createLabel={t("Create ZFS pool")}
      createDialog={<CreateZfsDialog node={node} />}
      primary
      emptyText={t("No ZFS pools. With a pool on each node, guests can be replicated and fail over.")}
      query={useGet<ZfsPool[]>(disksPath(node, "zfs"), undefined, slowPoll)}
      rows={(pools) => pools}
      pool={({ name }) => ({ node, kind: "zfs", name })}
      columns={[
        {
          title: t("Name"),
          render: (pool) => (
            <Text inherit fw={500}>
              {pool.name}
            </Text>
          ),
        },
        { title: t("Health"), render: (pool) => <Health state={pool.health} /> },
        {
          title: t("Raw usage"),
          width: "35%",
          render: (pool) => <Usage used={pool.alloc} total={pool.size} label={t("Raw usage")} />,
        },
      ]}
      actions={({ name }) => [
        {
          label: t("Health and devices"),
          icon: IconListTree,
          onClick: () => openDialog(<StatusDialog node={node} name={name} />),
        },
      ]}
    />
  );
}

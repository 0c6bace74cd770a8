import { Group } from "@mantine/core";
import { IconPencil, IconTrash } from "@tabler/icons-react";

import { useGet } from "@/api";
import { useStorageConfigs } from "@/features/storage/storages";
import { t } from "@/i18n";
import {
  type Action,
  AddButton,
  type Column,
  DataTable,
  Empty,
  href,
  Loaded,
  noValue,
  openDialog,
  Panel,
  TextLink,
  Usage,
} from "@/ui";

import { autoscaleLabels, DestroyPoolDialog, type Pool, PoolDialog } from "./poolDialogs";
import { cephStorages } from "./reports";
import { expensive, here, type LocalState, useMayModify } from "./state";

function placement(rule = ""): string {
  if (rule === "replicated_rule") return t("Different nodes");
  return rule === "sauh-racks" ? t("Different racks") : rule;
}

export function PoolsTab({ local }: { local: LocalState }) {
  const query = useGet<Pool[]>(`${here}/pool`, undefined, { ...expensive, poll: 10_000 });
  const storages = cephStorages(useStorageConfigs().data);
  const mayModify = useMayModify() && !local.external;
  const storagesOf = ({ pool_name }: Pool) =>
    storages.filter(({ pool = "rbd" }) => pool === pool_name).map(({ storage }) => storage);

  const dialog = (pool?: Pool) => (
    <PoolDialog
      pool={pool}
      defaults={{ size: local.size ?? 3, min_size: local.min_size ?? 2 }}
      taken={query.data?.map(({ pool_name }) => pool_name) ?? []}
    />
  );
  const storageLinks = (pool: Pool) =>
    storagesOf(pool).map((storage) => (
      <TextLink key={storage} to={href.storage(storage)}>
        {storage}
      </TextLink>
    ));
  const columns: Column<Pool>[] = [
    { title: t("Name"), render: ({ pool_name }) => pool_name, sort: ({ pool_name }) => pool_name },
    {
      title: t("Storage"),
      render: (pool) => (storagesOf(pool).length > 0 ? <Group gap={8}>{storageLinks(pool)}</Group> : noValue),
    },
    { title: t("Replicas"), render: ({ size, min_size }) => t("{{size}}, at least {{min}}", { size, min: min_size }) },
    { title: t("Placed on"), render: (pool) => placement(pool.crush_rule_name), wide: true },
    { title: t("Placement groups"), render: ({ pg_num }) => pg_num, align: "right", wide: true },
    { title: t("Scaling"), render: (pool) => autoscaleLabels()[pool.pg_autoscale_mode], wide: true },
    {
      title: t("Usage"),
      render: ({ pool_name: name, stored = 0, max_avail = 0 }) => (
        <Usage used={stored} total={stored + max_avail} label={t("Usage of {{name}}", { name })} />
      ),
      sort: ({ stored = 0 }) => stored,
      width: 220,
      wide: true,
    },
  ];
  const actions = (pool: Pool): Action[] => [
    { label: t("Edit"), icon: IconPencil, onClick: () => openDialog(dialog(pool)) },
    {
      label: t("Destroy"),
      icon: IconTrash,
      danger: true,
      onClick: () => openDialog(<DestroyPoolDialog name={pool.pool_name} storages={storagesOf(pool)} />),
    },
  ];
  return (
    <Panel
      title={t("Pools")}
      description={t("All pools share the free space of the OSDs. Usage counts data without its replicas.")}
      actions={mayModify && <AddButton label={t("Create pool")} dialog={dialog()} />}
      flush
    >
      <Loaded query={query}>
        {(pools) => (
          <DataTable
            label={t("Pools")}
            rows={pools}
            rowKey={({ pool_name }) => pool_name}
            columns={columns}
            actions={mayModify ? actions : undefined}
            empty={<Empty title={t("No pools")}>{t("A pool holds guest disks and sets their replicas.")}</Empty>}
          />
        )}
      </Loaded>
    </Panel>
  );
}

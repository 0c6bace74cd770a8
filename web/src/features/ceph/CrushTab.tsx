import { Autocomplete, Button, Group } from "@mantine/core";
import { useForm } from "@mantine/form";
import {
  type Icon,
  IconDatabase,
  IconFolder,
  IconPencil,
  IconServer,
  IconServer2,
  IconSitemap,
} from "@tabler/icons-react";

import { api, byName, useGet, useIsRoot } from "@/api";
import { t } from "@/i18n";
import {
  type Column,
  DataTable,
  Dialog,
  Empty,
  formatNumber,
  FormDialog,
  Loaded,
  openDialog,
  Panel,
  PlainText,
  Usage,
} from "@/ui";

import { OsdStatus } from "./OsdsTab";
import { type CrushItem, osdsBelow, useCrushTree } from "./reports";
import { change, expensive, here } from "./state";

interface Row {
  item: CrushItem;
  depth: number;
  parent?: CrushItem;
}

function flatten(items: CrushItem[], depth = 0, parent?: CrushItem): Row[] {
  return items
    .toSorted((a, b) => byName(a.name, b.name))
    .flatMap((item) => [{ item, depth, parent }, ...flatten(item.children ?? [], depth + 1, item)]);
}

const icons: Record<string, Icon> = { root: IconSitemap, rack: IconServer2, host: IconServer, osd: IconDatabase };

function total(item: CrushItem, field: "crush_weight" | "bytes_used" | "total_space"): number {
  return osdsBelow([item]).reduce((sum, osd) => sum + (osd[field] ?? 0), 0);
}

function Name({ item, depth }: Row) {
  const ItemIcon = icons[item.type] ?? IconFolder;
  return (
    <Group gap={8} pl={depth * 20} wrap="nowrap" fw={item.type === "osd" ? undefined : 500}>
      <ItemIcon size={15} color="var(--text-dim)" aria-hidden />
      {item.name}
    </Group>
  );
}

function summary({ item }: Row) {
  if (item.type === "osd") return <OsdStatus osd={item} />;
  const osds = osdsBelow([item]);
  return t("{{up}} of {{total}} up", { up: osds.filter(({ status }) => status === "up").length, total: osds.length });
}

export function CrushTab() {
  const tree = useCrushTree();
  const isRoot = useIsRoot();
  const rows = flatten(tree.data?.root.children ?? []);
  const racks = rows.filter(({ item }) => item.type === "rack").map(({ item }) => item.name);
  const types: Record<string, string> = { root: t("Root"), rack: t("Rack"), host: t("Node"), osd: t("OSD") };
  const columns: Column<Row>[] = [
    { title: t("Name"), render: (row) => <Name {...row} /> },
    { title: t("Type"), render: ({ item }) => types[item.type] ?? item.type, wide: true },
    { title: t("Status"), render: summary },
    {
      title: t("Weight"),
      render: ({ item }) => formatNumber(total(item, "crush_weight"), 4),
      align: "right",
      wide: true,
    },
    {
      title: t("Usage"),
      render: ({ item }) => (
        <Usage
          used={total(item, "bytes_used")}
          total={total(item, "total_space")}
          label={t("Usage of {{name}}", { name: item.name })}
        />
      ),
      width: 220,
      wide: true,
    },
  ];
  const actions = ({ item, parent }: Row) => [
    {
      label: t("Set rack"),
      icon: IconPencil,
      hidden: item.type !== "host",
      onClick: () =>
        openDialog(<RackDialog node={item.name} rack={parent?.type === "rack" ? parent.name : ""} racks={racks} />),
    },
  ];
  return (
    <Panel
      title={t("CRUSH tree")}
      description={t("Replicas go to different racks if there are enough racks, and to different nodes otherwise.")}
      actions={
        <Button variant="default" onClick={() => openDialog(<MapDialog />)}>
          {t("View CRUSH map")}
        </Button>
      }
      flush
    >
      <Loaded query={tree}>
        {() => (
          <DataTable
            label={t("CRUSH tree")}
            rows={rows}
            rowKey={({ item }) => item.name}
            columns={columns}
            actions={isRoot ? actions : undefined}
            empty={<Empty title={t("No OSDs")} />}
          />
        )}
      </Loaded>
    </Panel>
  );
}

function MapDialog() {
  const query = useGet<string>(`${here}/crush`, undefined, { ...expensive, poll: false });
  return (
    <Dialog title={t("CRUSH map")} size="lg">
      <Loaded query={query}>{(text) => <PlainText text={text} label={t("CRUSH map")} />}</Loaded>
    </Dialog>
  );
}

function RackDialog({ node, rack, racks }: { node: string; rack: string; racks: string[] }) {
  const form = useForm({ initialValues: { rack } });
  return (
    <FormDialog
      title={t("Set the rack of {{node}}", { node })}
      submitLabel={t("Save")}
      form={form}
      onSubmit={(values) =>
        change(
          t("Saved the rack of {{node}}", { node }),
          api.put("/sauh/ceph/rack", { node, rack: values.rack.trim() }),
        )
      }
    >
      <Autocomplete
        label={t("Rack")}
        description={t("Leave it empty for no rack. Ceph may move data. Setting the node's rack label overrides this.")}
        data={racks}
        {...form.getInputProps("rack")}
      />
    </FormDialog>
  );
}

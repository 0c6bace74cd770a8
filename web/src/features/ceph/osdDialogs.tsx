import { Input, NativeSelect } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, path, useGet, useSession } from "@/api";
import { t } from "@/i18n";
import { Dialog, formatBytes, FormDialog, Loaded, pick, Properties } from "@/ui";

import { cephPath, change, expensive, useCephNodes } from "./state";
import { UnusedDisks } from "./UnusedDisks";

export function CreateOsdDialog() {
  const nodes = useCephNodes().nodes.flatMap(({ name, state }) => (state?.installed ? [name] : []));
  const form = useForm({ initialValues: { node: useSession().node, disks: [] as string[] } });
  const node = pick(form.values.node, nodes);
  // The same device name refers to a different disk on another node.
  const disks = node === form.values.node ? form.values.disks : [];
  const submit = async () => {
    for (const dev of disks) {
      const title = t("Create an OSD on {{disk}} of {{node}}", { disk: dev, node });
      await change(title, api.post(`${cephPath(node)}/osd`, { dev }));
    }
  };
  return (
    <FormDialog
      title={t("Create OSD")}
      submitLabel={t("Create")}
      form={form}
      disabled={disks.length === 0}
      onSubmit={submit}
    >
      <NativeSelect
        label={t("Node")}
        data={nodes}
        value={node}
        onChange={(event) => form.setValues({ node: event.currentTarget.value, disks: [] })}
      />
      <Input.Wrapper label={t("Disks")} labelElement="div" labelProps={{ mb: 6 }}>
        {node && (
          <UnusedDisks
            key={node}
            node={node}
            value={disks}
            onChange={(next) => form.setValues({ node, disks: next })}
          />
        )}
      </Input.Wrapper>
    </FormDialog>
  );
}

interface OsdMetadata {
  osd: {
    hostname?: string;
    version: string;
    front_addr?: string;
    back_addr?: string;
    osd_data?: string;
    osd_objectstore?: string;
    pid?: number;
    mem_usage: number;
  };
  devices: { device: string; dev_node: string; size: number; type: string }[];
}

/** Returns the first address and port of "[v2:10.0.2.1:6800/7,v1:10.0.2.1:6801/7]". */
const firstAddress = (addresses = "") => addresses.match(/v\d:([^/]+)/)?.[1] ?? addresses;

export function OsdDetailsDialog({ id, node }: { id: string; node: string }) {
  const query = useGet<OsdMetadata>(cephPath(node) + path`/osd/${id}/metadata`, undefined, expensive);
  return (
    <Dialog title={`osd.${id}`}>
      <Loaded query={query}>
        {({ osd, devices }) => (
          <Properties
            rows={[
              [t("Node"), osd.hostname],
              [t("Version"), osd.version],
              [t("Disk"), devices.map(({ dev_node, size }) => `${dev_node} (${formatBytes(size)})`).join(", ")],
              [t("Object store"), osd.osd_objectstore],
              [t("Data directory"), osd.osd_data],
              [t("Public address"), firstAddress(osd.front_addr)],
              [t("Cluster address"), firstAddress(osd.back_addr)],
              [t("Process ID"), osd.pid],
              [t("Memory"), osd.pid && formatBytes(osd.mem_usage)],
            ]}
          />
        )}
      </Loaded>
    </Dialog>
  );
}

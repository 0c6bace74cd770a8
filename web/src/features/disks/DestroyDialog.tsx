import { Checkbox, Text } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, path, useCan, waitTask } from "@/api";
import { t } from "@/i18n";
import { FormDialog, notify } from "@/ui";

import { disksPath, type PoolKind } from "./model";

export interface PoolRef {
  node: string;
  kind: PoolKind;
  name: string;
  /** The volume group of a thin pool. */
  group?: string;
}

export function DestroyDialog({ node, kind, name, group }: PoolRef) {
  const editsStorages = useCan()("/storage", "Datastore.Allocate");
  const form = useForm({ initialValues: { "cleanup-config": editsStorages, "cleanup-disks": true } });
  const title = {
    zfs: t("Destroy ZFS pool {{name}} on {{node}}?", { name, node }),
    lvm: t("Destroy volume group {{name}} on {{node}}?", { name, node }),
    lvmthin: t("Destroy thin pool {{name}} on {{node}}?", { name, node }),
    directory: t("Destroy directory {{name}} on {{node}}?", { name, node }),
  }[kind];
  return (
    <FormDialog
      title={title}
      submitLabel={t("Destroy")}
      danger
      form={form}
      typeName={name}
      onSubmit={async (options) => {
        await waitTask(api.delete(disksPath(node, path`${kind}/${name}`), { ...options, "volume-group": group }));
        notify(t("Destroyed {{name}} on {{node}}", { name, node }));
      }}
    >
      <Text size="sm">
        {t("Its data on this node is lost. If it still holds guest disks or replicas, nothing is destroyed.")}
      </Text>
      {editsStorages && (
        <Checkbox
          label={t("Remove its storage from this node")}
          description={t("Other nodes keep the storage.")}
          {...form.getInputProps("cleanup-config", { type: "checkbox" })}
        />
      )}
      <Checkbox
        label={t("Wipe its disks")}
        description={t("They can then be used for a new pool or a Ceph OSD.")}
        {...form.getInputProps("cleanup-disks", { type: "checkbox" })}
      />
    </FormDialog>
  );
}

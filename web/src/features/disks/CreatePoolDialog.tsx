import { Checkbox, NativeSelect, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, useCan, waitTask } from "@/api";
import { t } from "@/i18n";
import { FormDialog, notify, required } from "@/ui";

import { useUnusedDisks, validName } from "./fields";
import { describeDisk, disksPath, type PoolKind } from "./model";

/** Creates a volume group, a thin pool or a directory on one disk. */
export function CreatePoolDialog(props: { node: string; kind: Exclude<PoolKind, "zfs">; title: string }) {
  const { node, kind } = props;
  const addsStorages = useCan()("/storage", "Datastore.Allocate");
  const { disks, problem } = useUnusedDisks(node);
  const form = useForm({
    initialValues: { name: "", device: "", filesystem: "ext4", add_storage: addsStorages },
    validate: { name: validName, device: required },
  });
  return (
    <FormDialog
      title={props.title}
      submitLabel={t("Create")}
      form={form}
      onSubmit={async ({ filesystem, ...values }) => {
        await waitTask(api.post(disksPath(node, kind), kind === "directory" ? { ...values, filesystem } : values));
        notify(t("Created {{name}} on {{nodes}}", { name: values.name, nodes: node }));
      }}
    >
      <TextInput label={t("Name")} autoComplete="off" data-autofocus {...form.getInputProps("name")} />
      <NativeSelect
        label={t("Disk on {{node}}", { node })}
        description={problem}
        data={[
          { value: "", label: t("Select a disk") },
          ...disks.map((disk) => ({ value: disk.devpath, label: `${disk.devpath} · ${describeDisk(disk)}` })),
        ]}
        {...form.getInputProps("device")}
      />
      {kind === "directory" && (
        <NativeSelect label={t("File system")} data={["ext4", "xfs"]} {...form.getInputProps("filesystem")} />
      )}
      {addsStorages && (
        <Checkbox
          label={t("Add as storage")}
          description={t("Guests can then use it under the same name.")}
          {...form.getInputProps("add_storage", { type: "checkbox" })}
        />
      )}
    </FormDialog>
  );
}

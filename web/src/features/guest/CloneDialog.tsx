import { NativeSelect, SimpleGrid, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";

import {
  api,
  type Guest,
  guestLabel,
  guestPath,
  isActive,
  isContainer,
  useFeature,
  useGet,
  useGuest,
  useResources,
} from "@/api";
import { useDiskStorages } from "@/features/hardware/choices";
import { t } from "@/i18n";
import { followTask, FormDialog, Notice, NumberInput, pick } from "@/ui";

import { useSnapshots } from "./snapshotTree";

export default function CloneDialog({ guest: opened }: { guest: Guest }) {
  const guest = useGuest(opened.vmid) ?? opened;
  const { pools } = useResources();
  const container = isContainer(guest);
  const nextId = useGet<string>("/cluster/nextid").data;
  const snapshots = useSnapshots(guest).data?.filter(({ name }) => name !== "current") ?? [];
  const form = useForm({
    initialValues: {
      name: `${guest.name.replaceAll(" ", "-")}-clone`,
      newid: "" as number | string,
      mode: "",
      snapname: "",
      target: guest.node,
      storage: "",
      pool: guest.pool ?? "",
    },
  });
  const snapname = form.values.snapname || undefined;
  const needsSnapshot = container && isActive(guest) && !snapname;
  const linked = useFeature(guest.template ? guest : undefined, "clone", snapname);
  const copy = useFeature(guest, "copy", snapname);
  const mayLink = Boolean(linked.data?.hasFeature);
  const full = !mayLink || form.values.mode === "full";
  const targets = [...new Set([guest.node, ...((full ? copy : linked).data?.nodes ?? [])])].sort();
  // Changing the mode or snapshot can invalidate the selected node, and changing the node the selected storage.
  const target = targets.includes(form.values.target) ? form.values.target : guest.node;
  const storages = useDiskStorages(target, guest.type).filter(({ shared }) => shared || target === guest.node);
  const storage = pick(form.values.storage, ["", ...storages.map(({ value }) => value)]);
  return (
    <FormDialog
      title={t("Clone {{name}}", { name: guestLabel(guest) })}
      submitLabel={t("Clone")}
      disabled={needsSnapshot}
      form={form}
      fields={{ hostname: "name" }}
      fieldFor={(error) => (error.kind === "exists" ? "newid" : undefined)}
      onSubmit={({ name, newid, pool }) =>
        followTask(
          `${t("Clone")}: ${guestLabel(guest)}`,
          api.post(`${guestPath(guest)}/clone`, {
            newid: newid || nextId,
            [container ? "hostname" : "name"]: name || undefined,
            full,
            snapname,
            target: target === guest.node ? undefined : target,
            storage: (full && storage) || undefined,
            pool: pool || undefined,
          }),
        )
      }
    >
      {needsSnapshot && (
        <Notice tone="warn">
          {t("A running container can be cloned only from a snapshot. Choose one, or shut the container down.")}
        </Notice>
      )}
      <SimpleGrid cols={2}>
        <TextInput data-autofocus label={container ? t("Hostname") : t("Name")} {...form.getInputProps("name")} />
        <NumberInput
          label={container ? t("Container ID") : t("VM ID")}
          placeholder={nextId}
          {...form.getInputProps("newid")}
        />
      </SimpleGrid>
      {mayLink && (
        <NativeSelect
          label={t("Mode")}
          description={
            full
              ? t("The disks are copied, so the clone does not depend on the template.")
              : t("The clone shares the template's disks and stores only its changes.")
          }
          data={[
            { value: "", label: t("Linked clone") },
            { value: "full", label: t("Full clone") },
          ]}
          {...form.getInputProps("mode")}
        />
      )}
      {snapshots.length > 0 && (
        <NativeSelect
          label={t("Snapshot")}
          data={[{ value: "", label: t("Current state") }, ...snapshots.map(({ name }) => name)]}
          {...form.getInputProps("snapname")}
        />
      )}
      <SimpleGrid cols={full ? 2 : 1}>
        <NativeSelect label={t("Node")} data={targets} {...form.getInputProps("target")} value={target} />
        {full && (
          <NativeSelect
            label={t("Storage")}
            data={[
              { value: "", label: t("Same as the source") },
              ...storages.map(({ value, label }) => ({ value, label })),
            ]}
            {...form.getInputProps("storage")}
            value={storage}
          />
        )}
      </SimpleGrid>
      {pools.length > 0 && (
        <NativeSelect
          label={t("Pool")}
          data={[{ value: "", label: t("None") }, ...pools.map(({ pool }) => pool)]}
          {...form.getInputProps("pool")}
        />
      )}
    </FormDialog>
  );
}

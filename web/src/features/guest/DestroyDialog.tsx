import { Checkbox, List, Text } from "@mantine/core";
import { useForm } from "@mantine/form";
import { useLocation } from "wouter";

import { api, type Guest, guestLabel, guestPath, isActive, useGuest, useGuestConfig, waitTask } from "@/api";
import { driveSize, fileName, keysOf, properties, storageOf, toConfig, volumeKeys } from "@/features/hardware/config";
import { t } from "@/i18n";
import { formatBytes, FormDialog, href, Loaded, Notice, notify } from "@/ui";

import { DestroyReferences } from "./DestroyReferences";

export default function DestroyDialog({ guest: opened }: { guest: Guest }) {
  const guest = useGuest(opened.vmid) ?? opened;
  const config = useGuestConfig(guest);
  const [, navigate] = useLocation();
  const form = useForm({ initialValues: { purge: true } });
  const name = guestLabel(guest);
  const values = toConfig(config.data ?? {});
  const disks = [...volumeKeys(values), ...keysOf(values, "unused")].flatMap((key) => {
    const { file = "", media } = properties(values, key);
    return media !== "cdrom" && file.includes(":") ? [{ file, size: driveSize(values, key) }] : [];
  });
  return (
    <FormDialog
      title={t("Destroy {{name}}?", { name })}
      submitLabel={t("Destroy")}
      danger
      disabled={isActive(guest)}
      typeName={String(guest.vmid)}
      form={form}
      onSubmit={async ({ purge }) => {
        await waitTask(api.delete(guestPath(guest), { purge }));
        notify(t("Destroyed {{name}}", { name }));
        // The user may have gone to another page while the task ran.
        if (`${location.pathname}/`.startsWith(`${href.guest(guest.vmid)}/`)) navigate("/guests");
      }}
    >
      {isActive(guest) && <Notice tone="warn">{t("The guest is running. Shut it down or stop it first.")}</Notice>}
      <Text size="sm">{t("This permanently deletes the guest with its snapshots and disks.")}</Text>
      {config.data ? (
        disks.length > 0 && (
          <List size="sm" aria-label={t("Disks")} style={{ overflowWrap: "anywhere" }}>
            {disks.map(({ file, size }) => (
              <List.Item key={file}>
                {[fileName(file), storageOf(file), size && formatBytes(size)].filter(Boolean).join(" · ")}
              </List.Item>
            ))}
          </List>
        )
      ) : (
        <Loaded query={config}>{() => null}</Loaded>
      )}
      <DestroyReferences guest={guest} purge={form.values.purge} />
      <Checkbox
        label={t("Also remove it from HA, replication and backup jobs")}
        {...form.getInputProps("purge", { type: "checkbox" })}
      />
    </FormDialog>
  );
}

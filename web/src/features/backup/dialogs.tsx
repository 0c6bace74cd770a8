// The small dialogs for one backup.
import { Checkbox, NativeSelect, SimpleGrid, Text, Textarea } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, guestAcl, path, useCan, useGet } from "@/api";
import { useDiskStorages } from "@/features/hardware/choices";
import { placePath } from "@/features/storage/storages";
import { t } from "@/i18n";
import { CloseAction, Dialog, followTask, FormDialog, Loaded, NumberInput, PlainText } from "@/ui";

import { type Backup, backupName, backupPath } from "./backups";
import { typeOf } from "./restore";

/** The text of the guest's configuration in a backup. */
export function useSavedConfig({ node, volid }: Backup) {
  return useGet<string>(path`/nodes/${node}/vzdump/extractconfig`, { volume: volid }, { poll: false, live: false });
}

export function ConfigDialog({ backup }: { backup: Backup }) {
  const query = useSavedConfig(backup);
  return (
    <Dialog title={t("Configuration of {{name}}", { name: backupName(backup) })} size="lg">
      <Loaded query={query}>{(text) => <PlainText label={t("Configuration")} text={text} />}</Loaded>
      <CloseAction />
    </Dialog>
  );
}

export function NotesDialog({ backup }: { backup: Backup }) {
  const form = useForm({ initialValues: { notes: backup.notes ?? "" } });
  return (
    <FormDialog
      title={t("Notes of {{name}}", { name: backupName(backup) })}
      submitLabel={t("Save")}
      form={form}
      onSubmit={(values) => api.put(backupPath(backup), values)}
    >
      <Textarea data-autofocus label={t("Notes")} rows={5} {...form.getInputProps("notes")} />
    </FormDialog>
  );
}

export function VerifyDialog({ backup }: { backup: Backup }) {
  const can = useCan();
  const acl = guestAcl({ vmid: backup.vmid ?? 0 });
  const mayBoot = backup.subtype !== "config" && can(acl, "VM.Allocate") && can(acl, "VM.PowerMgmt");
  const storages = useDiskStorages(backup.node, typeOf(backup));
  const form = useForm({ initialValues: { boot: false, timeout: "" as number | string, "target-storage": "" } });
  const title = t("Verify {{name}}", { name: backupName(backup) });
  return (
    <FormDialog
      title={title}
      submitLabel={t("Verify")}
      form={form}
      onSubmit={({ boot, timeout, "target-storage": storage }) =>
        followTask(
          title,
          api.post(`/sauh${placePath(backup)}/verify`, {
            volume: backup.volid,
            ...(boot && {
              boot,
              timeout: timeout === "" ? undefined : timeout,
              "target-storage": storage || undefined,
            }),
          }),
        )
      }
    >
      <Text size="sm">{t("This reads the whole backup and checks its integrity.")}</Text>
      {mayBoot && (
        <Checkbox
          data-autofocus
          label={t("Also test whether it boots")}
          description={t("A temporary copy starts on {{node}} without a network, and is then removed.", {
            node: backup.node,
          })}
          {...form.getInputProps("boot", { type: "checkbox" })}
        />
      )}
      {form.values.boot && (
        <SimpleGrid cols={{ base: 1, xs: 2 }}>
          <NativeSelect
            label={t("Storage for the copy")}
            data={[
              { value: "", label: t("Same as in the backup") },
              ...storages.map(({ value, label }) => ({ value, label })),
            ]}
            {...form.getInputProps("target-storage")}
          />
          <NumberInput label={t("Boot timeout (s)")} placeholder="300" {...form.getInputProps("timeout")} />
        </SimpleGrid>
      )}
    </FormDialog>
  );
}

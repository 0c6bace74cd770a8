import { Checkbox, Group, NativeSelect, Text, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, path, useIsRoot, useResources } from "@/api";
import RetentionFields from "@/features/backup/RetentionFields";
import { t } from "@/i18n";
import { FormDialog, notify, required } from "@/ui";

import { createParams, formValues, holdsBackups, requiredFields, updateParams, type Values } from "./storageForm";
import { contentName, contentTypes, holdsFiles, type StorageConfig, typeName, typeNames } from "./storages";
import { TypeFields } from "./TypeFields";

function typeHint(type: string): string | undefined {
  const hints: Record<string, string> = {
    zfspool: t("A pool on each node, with snapshots. HA requires replication."),
    lvmthin: t("A thin pool on each node, with snapshots. No HA."),
    lvm: t("A volume group on each node, with fully allocated disks. No snapshots and no HA."),
    rbd: t("A Ceph pool that all nodes share, with snapshots and HA."),
    dir: t("A local directory or a mounted shared file system, for disks and other files."),
    nfs: t("An export that all nodes share, for disks and other files, with HA."),
    kopia: t("Incremental, deduplicated and encrypted backups in a directory, on S3 or on an SFTP server."),
  };
  return hints[type];
}

/** Adds a storage, or edits the given one. */
export function StorageDialog({ config }: { config?: StorageConfig }) {
  const isRoot = useIsRoot();
  const { hosts: nodes } = useResources();
  const form = useForm<Values>({
    initialValues: formValues(config),
    validate: (values) => ({
      ...Object.fromEntries(
        (config ? [] : (["storage", ...requiredFields(values)] as const)).map((name) => [name, required(values[name])]),
      ),
      passwordAgain:
        values.type === "kopia" && values.passwordAgain !== values[config ? "new-password" : "password"]
          ? t("The passwords do not match.")
          : null,
    }),
  });
  const { type } = form.values;
  const save = async (values: Values) => {
    if (config) return api.put(path`/storage/${config.storage}`, updateParams(config, values));
    await api.post("/storage", createParams(values));
    return notify(t("Storage {{name}} added", { name: values.storage.trim() }));
  };
  return (
    <FormDialog
      title={config ? t("Edit storage {{name}}", { name: config.storage }) : t("Add storage")}
      submitLabel={config ? t("Save") : t("Add")}
      form={form}
      fields={type === "kopia" ? { username: "sshUser" } : undefined}
      fieldFor={({ kind, message }) =>
        kind === "exists" ? "storage" : /repository password/.test(message) ? "password" : undefined
      }
      onSubmit={save}
    >
      {config ? (
        type !== "kopia" && (
          <Text size="sm" c="dimmed">
            {t("While guests have disks here, the location cannot change, and their nodes must stay in the list.")}
          </Text>
        )
      ) : (
        <>
          <TextInput data-autofocus label={t("Name")} {...form.getInputProps("storage")} />
          <NativeSelect
            label={t("Type")}
            description={typeHint(type)}
            data={Object.keys(typeNames()).map((value) => {
              const disabled = (holdsFiles(value) || value === "kopia") && !isRoot;
              const name = typeName(value);
              return { value, disabled, label: disabled ? t("{{name}} (root@pam only)", { name }) : name };
            })}
            {...form.getInputProps("type")}
          />
        </>
      )}
      <TypeFields form={form} editing={config !== undefined} />
      {type !== "kopia" && (
        <Checkbox.Group label={t("Content")} {...form.getInputProps("content")}>
          <Group gap="8px 16px" my={4}>
            {contentTypes(type).map((content) => (
              <Checkbox key={content} value={content} label={contentName(content)} />
            ))}
          </Group>
        </Checkbox.Group>
      )}
      {holdsBackups(form.values) && <RetentionFields {...form.getInputProps("prune-backups")} />}
      <Checkbox.Group
        label={t("Restrict to nodes")}
        description={t("If you select none, all nodes use the storage, including those that join later.")}
        {...form.getInputProps("nodes")}
      >
        <Group gap="8px 16px" my={4}>
          {nodes.map(({ node }) => (
            <Checkbox key={node} value={node} label={node} />
          ))}
        </Group>
      </Checkbox.Group>
    </FormDialog>
  );
}

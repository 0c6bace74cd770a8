import { Checkbox, NativeSelect, SimpleGrid, Text, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, path, waitTask } from "@/api";
import { useStorageConfigs } from "@/features/storage/storages";
import { t } from "@/i18n";
import { choices, FormDialog, notify, NumberInput } from "@/ui";

import { ReplicaFields, type Replicas, validateMinSize, validatePoolName, validateSize } from "./poolFields";
import { osdsBelow, useCrushTree } from "./reports";
import { here, refreshCeph } from "./state";

export interface Pool extends Replicas {
  pool_name: string;
  pg_num: number;
  pg_autoscale_mode: string;
  crush_rule_name?: string;
  /** The stored data, not counting replicas, and the available space. */
  stored?: number;
  max_avail?: number;
}

export function autoscaleLabels(): Record<string, string> {
  return { on: t("Automatic"), warn: t("Manual, with warnings"), off: t("Manual") };
}

/** Waits for the task, so that Ceph's refusal appears in the dialog and no input is lost. */
async function complete(message: string, request: Promise<unknown>): Promise<void> {
  await waitTask(request).finally(refreshCeph);
  notify(message);
}

interface PoolDialogProps {
  /** The pool to edit; without it, a new one is created. */
  pool?: Pool;
  defaults: Replicas;
  taken: string[];
}

export function PoolDialog({ pool, defaults, taken }: PoolDialogProps) {
  const tree = useCrushTree().data;
  const storages = useStorageConfigs().data ?? [];
  const nodes = tree && new Set(osdsBelow(tree.root.children).map(({ host }) => host)).size;
  const initialValues = {
    name: pool?.pool_name ?? "",
    size: pool?.size ?? defaults.size,
    min_size: pool?.min_size ?? defaults.min_size,
    pg_num: pool?.pg_num ?? 32,
    pg_autoscale_mode: pool?.pg_autoscale_mode ?? "on",
    add_storages: true,
  };
  const validateName = (name: string, { add_storages }: typeof initialValues) => {
    if (taken.includes(name)) return t("A pool with this name already exists.");
    if (add_storages && storages.some(({ storage }) => storage === name))
      return t("A storage with this name already exists.");
    return validatePoolName(name);
  };
  const form = useForm({
    initialValues,
    validate: {
      name: pool ? undefined : validateName,
      size: (size) => (size === pool?.size ? null : validateSize(size, nodes)),
      min_size: validateMinSize,
      pg_num: (count) =>
        count === pool?.pg_num || (Number.isInteger(Math.log2(count)) && count <= 32768)
          ? null
          : t("Enter a power of 2, such as 32 or 128."),
    },
  });
  const submit = (values: typeof initialValues) => {
    const { name, size, min_size, pg_num, pg_autoscale_mode } = values;
    if (!pool) return complete(t("Created pool {{name}}", { name }), api.post(`${here}/pool`, values));
    // Ceph resets min_size whenever size is set, so the two are always sent together.
    const replicas = size !== pool.size || min_size !== pool.min_size ? { size, min_size } : {};
    const changes = { ...replicas, pg_autoscale_mode, pg_num: pg_num === pool.pg_num ? undefined : pg_num };
    return complete(t("Saved pool {{name}}", { name }), api.put(here + path`/pool/${name}`, changes));
  };
  return (
    <FormDialog
      title={pool ? t("Edit pool {{name}}", { name: pool.pool_name }) : t("Create pool")}
      submitLabel={pool ? t("Save") : t("Create")}
      form={form}
      onSubmit={submit}
    >
      {!pool && <TextInput label={t("Name")} data-autofocus {...form.getInputProps("name")} />}
      <ReplicaFields size={form.getInputProps("size")} minSize={form.getInputProps("min_size")} />
      <SimpleGrid cols={{ base: 1, xs: 2 }}>
        <NumberInput
          label={t("Placement groups")}
          description={form.values.pg_autoscale_mode === "on" && t("Ceph adjusts this number.")}
          {...form.getInputProps("pg_num")}
        />
        <NativeSelect
          label={t("Scaling")}
          data={choices(autoscaleLabels())}
          {...form.getInputProps("pg_autoscale_mode")}
        />
      </SimpleGrid>
      {!pool && (
        <Checkbox
          label={t("Add it as a storage for guest disks")}
          {...form.getInputProps("add_storages", { type: "checkbox" })}
        />
      )}
    </FormDialog>
  );
}

export function DestroyPoolDialog({ name, storages }: { name: string; storages: string[] }) {
  const form = useForm({ initialValues: { force: false } });
  return (
    <FormDialog
      title={t("Destroy pool {{name}}?", { name })}
      submitLabel={t("Destroy")}
      form={form}
      danger
      typeName={name}
      onSubmit={({ force }) =>
        complete(
          t("Destroyed pool {{name}}", { name }),
          api.delete(here + path`/pool/${name}`, { force, remove_storages: storages.length > 0 }),
        )
      }
    >
      <Text size="sm">
        {t("The pool and all its data are deleted permanently.")}{" "}
        {storages.length > 0 && t("Its storage is removed too: {{storages}}.", { storages: storages.join(", ") })}
      </Text>
      <Checkbox
        label={t("Destroy it even if it contains guest disks")}
        {...form.getInputProps("force", { type: "checkbox" })}
      />
    </FormDialog>
  );
}

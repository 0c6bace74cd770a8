import { Checkbox, NativeSelect, SimpleGrid, Text, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";
import { useState } from "react";

import { api, ApiError, TaskError, useCan, useOnlineNodes, waitTask } from "@/api";
import { t } from "@/i18n";
import { FormDialog, Notice, notify } from "@/ui";

import { DiskChoice, validName } from "./fields";
import { disksPath } from "./model";

function raidLevels() {
  return [
    { value: "single", label: t("Single disk, no redundancy"), least: 1 },
    { value: "mirror", label: t("Mirror, 2 or more disks"), least: 2 },
    { value: "raid10", label: t("RAID 10, pairs of disks"), least: 4 },
    { value: "raidz", label: t("RAIDZ, survives 1 failed disk"), least: 3 },
    { value: "raidz2", label: t("RAIDZ2, survives 2 failed disks"), least: 4 },
    { value: "raidz3", label: t("RAIDZ3, survives 3 failed disks"), least: 5 },
  ];
}

function checkCount(level: string, count: number): string | undefined {
  const least = raidLevels().find(({ value }) => value === level)?.least ?? 1;
  if (level === "single") return count === 1 ? undefined : t("Select one disk, or choose another RAID level.");
  if (count < least) return t("Select at least {{least}} disks for this RAID level.", { least });
  return level === "raid10" && count % 2 ? t("Select an even number of disks.") : undefined;
}

/** Creates a pool on a node, and with the same name and settings on the other nodes on which disks are selected. */
export function CreateZfsDialog({ node }: { node: string }) {
  const addsStorages = useCan()("/storage", "Datastore.Allocate");
  const others = useOnlineNodes().filter((other) => other !== node);
  // After a failure, submitting again continues with the remaining nodes.
  const [done, setDone] = useState<string[]>([]);
  const remaining = [node, ...others].filter((name) => !done.includes(name));
  const targets = (disks: Record<string, string[]>) => remaining.filter((name) => name === node || disks[name]?.length);

  const form = useForm({
    initialValues: {
      name: "",
      raidlevel: "single",
      compression: "on",
      ashift: "12",
      add_storage: addsStorages,
      disks: {} as Record<string, string[]>,
    },
    validate: ({ name, raidlevel, disks }) => ({
      name: validName(name),
      ...Object.fromEntries(
        targets(disks).map((target) => [`disks.${target}`, checkCount(raidlevel, disks[target]?.length ?? 0)]),
      ),
    }),
  });

  const create = async ({ disks, ...settings }: typeof form.values) => {
    const created = [...done];
    for (const target of targets(disks)) {
      try {
        await waitTask(api.post(disksPath(target, "zfs"), { ...settings, devices: disks[target]?.join(",") }));
      } catch (error) {
        if (!(error instanceof ApiError) || error instanceof TaskError) throw error;
        const message = created.length > 0 ? (Object.values(error.fields)[0] ?? error.message) : error.fields.devices;
        throw message ? new ApiError(error.message, error.status, error.kind, { [`disks.${target}`]: message }) : error;
      }
      created.push(target);
      setDone([...created]);
    }
    notify(t("Created {{name}} on {{nodes}}", { name: settings.name, nodes: created.join(", ") }));
  };

  const started = done.length > 0;
  const field = (name: string) => ({ ...form.getInputProps(name), disabled: started });
  return (
    <FormDialog title={t("Create ZFS pool")} submitLabel={t("Create")} size="lg" form={form} onSubmit={create}>
      <SimpleGrid cols={{ base: 1, xs: 2 }}>
        <TextInput label={t("Name")} autoComplete="off" data-autofocus {...field("name")} />
        <NativeSelect
          label={t("RAID level")}
          data={raidLevels().map(({ value, label }) => ({ value, label }))}
          {...field("raidlevel")}
        />
      </SimpleGrid>
      {others.length > 0 && (
        <Text size="sm" c="dimmed">
          {t("To replicate guests, also select disks on other nodes. Each of them gets a pool with the same name.")}
        </Text>
      )}
      <SimpleGrid cols={{ base: 1, xs: Math.min(others.length + 1, 3) }}>
        {remaining.map((name) => (
          <DiskChoice
            key={name}
            node={name}
            {...form.getInputProps(`disks.${name}`)}
            value={form.values.disks[name] ?? []}
          />
        ))}
      </SimpleGrid>
      {started && (
        <Notice tone="good">
          {t("Created {{name}} on {{nodes}}", { name: form.values.name, nodes: done.join(", ") })}
        </Notice>
      )}
      <SimpleGrid cols={{ base: 1, xs: 2 }}>
        <NativeSelect
          label={t("Compression")}
          data={[
            { value: "on", label: t("Default algorithm") },
            { value: "off", label: t("None") },
            "lz4",
            "zstd",
            "gzip",
            "lzjb",
            "zle",
          ]}
          {...field("compression")}
        />
        <NativeSelect
          label={t("Sector size (ashift)")}
          data={[
            { value: "9", label: "512 B (9)" },
            { value: "12", label: "4 KiB (12)" },
            { value: "13", label: "8 KiB (13)" },
            { value: "14", label: "16 KiB (14)" },
          ]}
          {...field("ashift")}
        />
      </SimpleGrid>
      {addsStorages && (
        <Checkbox
          label={t("Add as storage")}
          description={t("Pools with the same name form one storage.")}
          disabled={started}
          {...form.getInputProps("add_storage", { type: "checkbox" })}
        />
      )}
    </FormDialog>
  );
}

import { Autocomplete, Checkbox, NativeSelect, SimpleGrid, TextInput } from "@mantine/core";
import { useDebouncedValue } from "@mantine/hooks";
import { useState } from "react";

import { type Params, path, useGet, useIsRoot, useSession } from "@/api";
import { t } from "@/i18n";
import { errorText } from "@/ui";

import { Kopia } from "./KopiaFields";
import { nodeKeysUser, type StorageForm, type Values } from "./storageForm";

interface Props {
  form: StorageForm;
  editing: boolean;
}

interface ScanProps {
  form: StorageForm;
  field: keyof Values;
  label: string;
  /** The path below the node, and the field of its rows that holds the name. */
  scan: [path: string, key: string];
  params?: Params;
  /** Whether the scan has its parameters. */
  ready?: boolean;
  disabled?: boolean;
}

/** A text field that suggests the results of a scan on one of the storage's nodes. */
function ScanField({ form, field, label, scan: [scanPath, key], params, ready = true, disabled }: ScanProps) {
  const local = useSession().node;
  const { nodes } = form.values;
  const node = nodes.includes(local) ? local : (nodes[0] ?? local);
  const enabled = ready && !disabled;
  const { data, error } = useGet<Record<string, string>[]>(path`/nodes/${node}/` + scanPath, params, {
    poll: false,
    live: false,
    enabled,
  });
  const names = [...new Set(data?.flatMap((row) => row[key] ?? []))];
  const hint = () => {
    if (error) return errorText(error);
    if (!data) return t("Scanning from {{node}}…", { node });
    return names.length > 0
      ? t("Found by {{node}}: {{names}}", {
          node,
          names: names.slice(0, 5).join(", ") + (names.length > 5 ? " …" : ""),
        })
      : t("Node {{node}} found none.", { node });
  };
  return (
    <Autocomplete
      label={label}
      description={enabled && hint()}
      data={names}
      disabled={disabled}
      {...form.getInputProps(field)}
    />
  );
}

const checkbox = (form: StorageForm, field: keyof Values) => form.getInputProps(field, { type: "checkbox" });

function NewDisks({ form }: Pick<Props, "form">) {
  const choices = (field: "format" | "preallocation", values: string[]) => [
    { value: "", label: t("Default") },
    ...new Set([...values, form.values[field]].filter(Boolean)),
  ];
  return (
    <SimpleGrid cols={{ base: 1, xs: 2 }}>
      <NativeSelect
        label={t("Format of new disks")}
        data={choices("format", ["raw", "qcow2"])}
        {...form.getInputProps("format")}
      />
      <NativeSelect
        label={t("Preallocation")}
        data={choices("preallocation", ["off", "metadata", "falloc", "full"])}
        {...form.getInputProps("preallocation")}
      />
    </SimpleGrid>
  );
}

function Directory({ form, editing }: Props) {
  const { is_mountpoint: mountpoint, shared, "late-writes": lateWrites } = form.values;
  return (
    <>
      <TextInput
        label={t("Path")}
        description={!editing && t("Sauh creates the directory if it is missing.")}
        disabled={editing}
        {...form.getInputProps("path")}
      />
      <Checkbox
        label={t("Use only while a file system is mounted there")}
        checked={!/^(0|no|off|false|)$/.test(mountpoint)}
        onChange={({ currentTarget }) => form.setFieldValue("is_mountpoint", currentTarget.checked ? "yes" : "")}
      />
      <Checkbox
        label={t("Shared")}
        description={t("All nodes see the same files. Sauh cannot verify this, and a wrong setting can corrupt disks.")}
        {...checkbox(form, "shared")}
      />
      {shared && (
        <Checkbox
          label={t("Writes can arrive late")}
          description={t("A node that loses quorum is reset. Keep this on for every network file system.")}
          checked={lateWrites !== "no"}
          onChange={({ currentTarget }) => form.setFieldValue("late-writes", currentTarget.checked ? "" : "no")}
        />
      )}
      <NewDisks form={form} />
    </>
  );
}

function Nfs({ form, editing }: Props) {
  const isRoot = useIsRoot();
  // A partly typed address would reach a different host, so the scan waits until the user leaves the field.
  const [server, setServer] = useState("");
  return (
    <>
      <TextInput
        label={t("Server")}
        disabled={!isRoot}
        {...form.getInputProps("server")}
        onBlur={() => setServer(form.values.server.trim())}
      />
      <ScanField
        form={form}
        field="export"
        label={t("Export")}
        scan={["scan/nfs", "path"]}
        params={{ server }}
        ready={server !== ""}
        disabled={editing}
      />
      <SimpleGrid cols={{ base: 1, xs: 2 }}>
        <TextInput label={t("Mount options")} disabled={!isRoot} {...form.getInputProps("options")} />
        <NativeSelect
          label={t("NFS client")}
          data={[
            { value: "", label: t("Automatic") },
            { value: "kernel", label: "Kernel" },
            { value: "qemu", label: "QEMU" },
          ]}
          {...form.getInputProps("client")}
        />
      </SimpleGrid>
      <NewDisks form={form} />
    </>
  );
}

function Zfs({ form }: Props) {
  const sizes = new Set(["4k", "8k", "16k", "32k", "64k", "128k", form.values.blocksize].filter(Boolean));
  return (
    <>
      <ScanField form={form} field="pool" label={t("Pool or dataset")} scan={["scan/zfs", "pool"]} />
      <NativeSelect
        label={t("Block size of new disks")}
        data={[{ value: "", label: t("Default") }, ...sizes]}
        {...form.getInputProps("blocksize")}
      />
      <Checkbox
        label={t("Thin provisioning")}
        description={t("New disks use space only as the guest writes.")}
        {...checkbox(form, "sparse")}
      />
    </>
  );
}

function Lvm({ form, editing }: Props) {
  const [vg] = useDebouncedValue(form.values.vgname.trim(), 300);
  return (
    <>
      <ScanField form={form} field="vgname" label={t("Volume group")} scan={["scan/lvm", "vg"]} disabled={editing} />
      {form.values.type === "lvmthin" ? (
        <ScanField
          form={form}
          field="thinpool"
          label={t("Thin pool")}
          scan={["scan/lvmthin", "lv"]}
          params={{ vg }}
          ready={vg !== ""}
          disabled={editing}
        />
      ) : (
        <Checkbox
          label={t("Wipe deleted disks")}
          description={t("Otherwise their data stays on the physical disks until the space is reused.")}
          {...checkbox(form, "saferemove")}
        />
      )}
    </>
  );
}

function Rbd({ form }: Props) {
  const [external, setExternal] = useState(form.values.username !== nodeKeysUser);
  return (
    <>
      <Checkbox
        label={t("External Ceph cluster")}
        description={t("Each node needs the cluster's ceph.conf and the user's keyring in /etc/ceph.")}
        checked={external}
        {...(!external && { "data-path": "username", error: form.errors.username })}
        onChange={({ currentTarget: { checked } }) => {
          setExternal(checked);
          form.setValues({ username: checked ? "" : nodeKeysUser, monhost: "" });
        }}
      />
      <ScanField form={form} field="pool" label={t("Pool")} scan={["ceph/pool", "pool_name"]} ready={!external} />
      <TextInput label={t("Namespace")} placeholder={t("None")} {...form.getInputProps("namespace")} />
      {external && (
        <SimpleGrid cols={{ base: 1, xs: 2 }}>
          <TextInput label={t("Monitors")} placeholder={t("From ceph.conf")} {...form.getInputProps("monhost")} />
          <TextInput
            label={t("Ceph user")}
            placeholder="admin"
            description={t("Use one that is limited to the pool.")}
            {...form.getInputProps("username")}
          />
        </SimpleGrid>
      )}
    </>
  );
}

const byType: Record<string, typeof Zfs> = {
  dir: Directory,
  nfs: Nfs,
  zfspool: Zfs,
  lvm: Lvm,
  lvmthin: Lvm,
  rbd: Rbd,
  kopia: Kopia,
};

/** The fields that only the chosen type of storage has. */
export function TypeFields(props: Props) {
  const Fields = byType[props.form.values.type];
  return Fields ? <Fields {...props} /> : null;
}

import { Checkbox, NativeSelect, SimpleGrid, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, ApiError, byName, path, useCan, useGet, useResources } from "@/api";
import { useBridges, useDiskStorages } from "@/features/hardware/choices";
import { firmwares, nicModels, osTypes } from "@/features/hardware/labels";
import { t } from "@/i18n";
import {
  ErrorNotice,
  followTask,
  formatBytes,
  FormDialog,
  labelOf,
  NumberInput,
  pick,
  Properties,
  required,
} from "@/ui";

import { deviceParams, disksOf, type Metadata } from "./metadata";
import { Warnings } from "./Warnings";

/** An OVA or OVF file, and a node that can read it. */
export interface Source {
  node: string;
  storage: string;
  volid: string;
}

/** The optional values have defaults that depend on the cluster. */
interface Values {
  name: string;
  cores: string | number;
  memory: string | number;
  start: boolean;
  node?: string;
  vmid?: string | number;
  pool?: string;
  storage?: string;
  bridges: Record<string, string>;
}

/** Fills in defaults for what the user has not entered, and lists the valid choices. */
function useTarget(source: Source, values: Values) {
  const can = useCan();
  const resources = useResources();
  const sharing = resources.storages
    .filter((one) => one.storage === source.storage && one.shared && one.status === "available")
    .map((one) => one.node);
  const nodes = [...new Set([source.node, ...sharing])].sort(byName);
  const node = pick(values.node, [source.node, ...nodes]);
  const storages = useDiskStorages(node).map(({ value, label }) => ({ value, label }));
  const network = useBridges(node);
  const bridgeNames = [...network.bridges.map(({ value }) => value), ""];
  const nextId = useGet<string>("/cluster/nextid");
  const vmid = values.vmid ?? nextId.data ?? "";
  const pools = resources.pools.map(({ pool }) => pool).filter((pool) => can(`/pool/${pool}`, "VM.Allocate"));
  // Some users may create guests only in a pool.
  const poolNames = can(`/vms/${vmid}`, "VM.Allocate") ? ["", ...pools] : pools;
  const pool = pick(values.pool, poolNames);
  return {
    ...{ nodes, node, storages, vmid, pool },
    pools: pools.length > 0 ? poolNames.map((value) => ({ value, label: value || t("None") })) : [],
    storage: pick(
      values.storage,
      storages.map(({ value }) => value),
    ),
    bridges: [...network.bridges, { value: "", label: t("Leave out this NIC") }],
    bridgeOf: (nic: string) => pick(values.bridges[nic], bridgeNames),
    mayStart: can(`/vms/${vmid}`, "VM.PowerMgmt") || (pool !== "" && can(`/pool/${pool}`, "VM.PowerMgmt")),
    loading: network.loading || nextId.isLoading,
    error: network.error ?? nextId.error,
  };
}

function Summary({ metadata }: { metadata: Metadata }) {
  const { ostype = "other", bios = "seabios" } = metadata["create-args"];
  const disks = disksOf(metadata).map(({ key, size, volid }) => (
    <div key={key} style={{ overflowWrap: "anywhere" }}>
      {key}: {volid ? decodeURIComponent(volid.replace(/^.*\//, "")) : t("empty disk")}{" "}
      <span style={{ whiteSpace: "nowrap" }}>({formatBytes(size)})</span>
    </div>
  ));
  return (
    <Properties
      rows={[
        [t("Operating system"), labelOf(osTypes(), String(ostype))],
        [t("Firmware"), labelOf(firmwares, String(bios))],
        [t("Disks"), disks.length > 0 ? disks : t("None")],
      ]}
    />
  );
}

export function ImportForm({ title, source, metadata }: { title: string; source: Source; metadata: Metadata }) {
  const { name = "", cores = 1, memory = 512 } = metadata["create-args"];
  const form = useForm<Values>({
    initialValues: { name: String(name), cores, memory, start: false, bridges: {} },
    validate: { cores: required, memory: required, vmid: (vmid) => (vmid === undefined ? null : required(vmid)) },
  });
  const target = useTarget(source, form.values);
  const nics = Object.entries(metadata.net).sort(([a], [b]) => byName(a, b));

  const submit = async (values: Values) => {
    if (!target.storage) {
      const storage = t("You cannot create disks on any storage of this node.");
      throw new ApiError("invalid input", 400, "invalid", { storage });
    }
    const params = {
      ...metadata["create-args"],
      ...deviceParams(metadata, target.storage, target.bridgeOf),
      vmid: target.vmid,
      name: values.name.trim() || undefined,
      cores: values.cores,
      memory: values.memory,
      pool: target.pool || undefined,
      start: (target.mayStart && values.start) || undefined,
    };
    await followTask(
      t("Import as VM {{vmid}}", { vmid: target.vmid }),
      api.post(path`/nodes/${target.node}/qemu`, params),
    );
  };

  return (
    <FormDialog
      {...{ title, form }}
      size="lg"
      submitLabel={t("Import")}
      disabled={target.loading}
      fields={Object.fromEntries(nics.map(([key]) => [key, `bridges.${key}`]))}
      fieldFor={({ kind }) => (kind === "exists" ? "vmid" : undefined)}
      onSubmit={submit}
    >
      <Summary metadata={metadata} />
      <SimpleGrid cols={{ base: 1, xs: 2 }}>
        <TextInput data-autofocus label={t("Name")} autoComplete="off" {...form.getInputProps("name")} />
        <SimpleGrid cols={2}>
          <NumberInput label={t("VM ID")} {...form.getInputProps("vmid")} value={target.vmid} />
          <NativeSelect label={t("Node")} data={target.nodes} {...form.getInputProps("node")} value={target.node} />
        </SimpleGrid>
        <SimpleGrid cols={2}>
          <NumberInput label={t("Cores")} {...form.getInputProps("cores")} />
          <NumberInput label={t("Memory (MiB)")} {...form.getInputProps("memory")} />
        </SimpleGrid>
        <NativeSelect
          label={t("Storage for the disks")}
          data={target.storages}
          {...form.getInputProps("storage")}
          value={target.storage}
        />
        {nics.map(([key, { model, network }]) => (
          <NativeSelect
            key={key}
            label={t("Bridge for {{nic}}", { nic: key })}
            description={[labelOf(nicModels, model), network].filter(Boolean).join(" · ")}
            data={target.bridges}
            {...form.getInputProps(`bridges.${key}`)}
            value={target.bridgeOf(key)}
          />
        ))}
        {target.pools.length > 0 && (
          <NativeSelect label={t("Pool")} data={target.pools} {...form.getInputProps("pool")} value={target.pool} />
        )}
      </SimpleGrid>
      <Warnings warnings={metadata.warnings} />
      {target.mayStart && (
        <Checkbox label={t("Start after the import")} {...form.getInputProps("start", { type: "checkbox" })} />
      )}
      {target.error && <ErrorNotice title={t("Cannot load the data")} error={target.error} />}
    </FormDialog>
  );
}

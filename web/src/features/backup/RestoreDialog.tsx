import { Checkbox, NativeSelect, Radio, SimpleGrid, Stack, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";

import {
  acceptsContent,
  api,
  type Guest,
  guestAcl,
  guestLabel,
  isActive,
  path,
  useCan,
  useGet,
  useGuest,
  useResources,
} from "@/api";
import { useDiskStorages } from "@/features/hardware/choices";
import { t } from "@/i18n";
import { Advanced, followTask, FormDialog, Notice, NumberInput, pick } from "@/ui";
import { BandwidthInput } from "@/ui/BandwidthInput";

import { type Backup, backupName } from "./backups";
import { useSavedConfig } from "./dialogs";
import {
  omittedDisks,
  originalStorages,
  parseConfig,
  restoreParams,
  staticAddresses,
  suggestName,
  typeOf,
} from "./restore";

/** The reason why a backup cannot replace the guest with the same ID, if any. */
function obstacle(backup: Backup, guest: Guest, nodes: string[]): string | undefined {
  if (guest.type !== typeOf(backup)) return t("A VM and a container cannot replace each other.");
  if (!nodes.includes(guest.node))
    return t("The guest is on {{node}}, which cannot read this backup.", { node: guest.node });
  return undefined;
}

/** The ID in the backup if it is free, and otherwise the next free one. */
function useFreeId(wanted: number | undefined): string | undefined {
  const same = useGet<string>("/cluster/nextid", { vmid: wanted }, { poll: false, enabled: Boolean(wanted) });
  const next = useGet<string>("/cluster/nextid").data;
  return !wanted || same.error ? next : same.data;
}

export default function RestoreDialog({ backup }: { backup: Backup }) {
  const can = useCan();
  const resources = useResources();
  const type = typeOf(backup);
  const existing = useGuest(backup.former || backup.unassigned ? 0 : (backup.vmid ?? 0));
  const mayCreate = can.anywhere("VM.Allocate");
  const form = useForm({
    initialValues: {
      action: mayCreate ? "new" : "replace",
      vmid: "" as number | string,
      node: backup.node,
      storage: "",
      // Until the user edits it, the name is the suggested one.
      name: undefined as string | undefined,
      pool: "",
      // Two guests with the same MAC address would conflict.
      unique: mayCreate && existing !== undefined,
      references: true,
      start: false,
      bwlimit: "" as number | string,
    },
    validate: {
      vmid: (id, { action }) =>
        action === "new" && resources.guests.some((guest) => guest.vmid === id)
          ? t("Another guest has this ID.")
          : null,
    },
  });

  const nodes = resources.storages
    .filter((one) => one.storage === backup.storage && acceptsContent(one, "backup"))
    .map((one) => one.node)
    .filter((node) => resources.hosts.some((host) => host.node === node) && (backup.shared || node === backup.node));
  const replaceable = existing && can(guestAcl(existing), "VM.Allocate", "VM.Backup") ? existing : undefined;
  const refusal = replaceable && obstacle(backup, replaceable, nodes);
  const replaced = form.values.action === "replace" ? replaceable : undefined;
  const node = replaced?.node ?? pick(form.values.node, nodes);
  const freeId = useFreeId(existing ? undefined : backup.vmid);
  const vmid = replaced?.vmid ?? (form.values.vmid === "" ? freeId : form.values.vmid);

  const saved = parseConfig(useSavedConfig(backup).data ?? "");
  const omitted = omittedDisks(saved);
  const savedName = saved.name ?? saved.hostname;
  const suggestion = replaced ? "" : suggestName(savedName, resources.guests);
  const name = form.values.name ?? suggestion;
  const addresses = existing && !replaced ? staticAddresses(saved) : [];
  const storages = useDiskStorages(node, type).map(({ value, label }) => ({ value, label }));
  const missing = originalStorages(saved).filter((one) => !storages.some(({ value }) => value === one));
  const offered = missing.length > 0 ? storages : [{ value: "", label: t("Same as in the backup") }, ...storages];
  const storage = pick(
    form.values.storage,
    offered.map(({ value }) => value),
  );
  const pools = resources.pools.map(({ pool }) => pool).filter((pool) => can(`/pool/${pool}`, "VM.Allocate"));
  const poolChoices = can(`/vms/${vmid}`, "VM.Allocate") ? ["", ...pools] : pools;
  const pool = pick(form.values.pool, poolChoices);
  const mayStart = can(`/vms/${vmid}`, "VM.PowerMgmt") || (!replaced && can(`/pool/${pool}`, "VM.PowerMgmt"));
  const running = replaced !== undefined && isActive(replaced);

  return (
    <FormDialog
      title={t("Restore {{name}}", { name: backupName(backup) })}
      submitLabel={replaced ? t("Replace") : t("Restore")}
      danger={replaced !== undefined}
      typeName={replaced && String(replaced.vmid)}
      disabled={replaced ? running || refusal !== undefined : !mayCreate || vmid === undefined}
      form={form}
      fields={{ hostname: "name" }}
      fieldFor={(error) => (error.kind === "exists" ? "vmid" : undefined)}
      onSubmit={(values) => {
        const chosen = { vmid: vmid ?? "", replace: replaced !== undefined, storage, pool, name };
        return followTask(
          `${t("Restore")}: ${t("Guest {{vmid}}", { vmid: chosen.vmid })}`,
          api.post(
            path`/nodes/${node}/${type}`,
            restoreParams(backup, { ...values, ...chosen, start: mayStart && values.start }),
          ),
        );
      }}
    >
      {replaceable && (
        <Radio.Group
          aria-label={t("Target")}
          value={form.values.action}
          onChange={(action) => form.setValues({ action, unique: action === "new" })}
        >
          <Stack gap={8}>
            {mayCreate && <Radio value="new" label={t("Restore as a new guest")} />}
            <Radio
              value="replace"
              label={t("Replace {{name}}", { name: guestLabel(replaceable) })}
              description={refusal}
              disabled={refusal !== undefined}
            />
          </Stack>
        </Radio.Group>
      )}
      {replaced ? (
        <Notice tone="warn" title={running ? t("The guest is running. Shut it down or stop it first.") : undefined}>
          {t(
            "This permanently replaces the configuration and disks of {{name}}, and deletes its snapshots. Disks that are not in the backup become unused disks. If the restore fails, the guest stays as it is.",
            { name: guestLabel(replaced) },
          )}
        </Notice>
      ) : (
        <SimpleGrid cols={2}>
          <NumberInput
            data-autofocus
            label={type === "lxc" ? t("Container ID") : t("VM ID")}
            placeholder={freeId}
            {...form.getInputProps("vmid")}
          />
          <NativeSelect label={t("Node")} data={nodes} {...form.getInputProps("node")} value={node} />
        </SimpleGrid>
      )}
      {omitted.length > 0 && (
        <Notice tone="warn">
          {t("This backup does not contain the data of {{names}}.", { names: omitted.join(", ") })}
        </Notice>
      )}
      <TextInput
        label={type === "lxc" ? t("Hostname") : t("Name")}
        description={suggestion && t("Another guest is already named {{name}}.", { name: savedName ?? "" })}
        placeholder={savedName}
        {...form.getInputProps("name")}
        value={name}
      />
      <NativeSelect
        label={t("Storage")}
        description={
          missing.length > 0 &&
          t("The guest used {{names}}, which you cannot use for disks on {{node}}.", {
            names: missing.join(", "),
            node,
          })
        }
        data={offered}
        {...form.getInputProps("storage")}
        value={storage}
      />
      <Checkbox
        label={t("Generate new MAC addresses")}
        description={!replaced && t("Use this if the original guest still exists. Static IP addresses stay the same.")}
        {...form.getInputProps("unique", { type: "checkbox" })}
      />
      {addresses.length > 0 && (
        <Notice tone="warn">
          {t(
            "The copy keeps the static IP address {{addresses}}. Change it before you run the copy beside the original.",
            { addresses: addresses.join(", ") },
          )}
        </Notice>
      )}
      {!replaced && (
        <Checkbox
          label={t("Bring back its port forwards, pool, jobs and HA settings")}
          description={t("Only if the original guest no longer exists. The task names what it does not restore.")}
          {...form.getInputProps("references", { type: "checkbox" })}
        />
      )}
      {mayStart && (
        <Checkbox label={t("Start after the restore")} {...form.getInputProps("start", { type: "checkbox" })} />
      )}
      <Advanced>
        {!replaced && pools.length > 0 && (
          <NativeSelect
            label={t("Pool")}
            data={poolChoices.map((value) => ({
              value,
              label: value || (form.values.references ? t("Default") : t("None")),
            }))}
            {...form.getInputProps("pool")}
            value={pool}
          />
        )}
        <BandwidthInput
          unit="KiB"
          label={t("Bandwidth limit (MiB/s)")}
          placeholder={t("Default")}
          {...form.getInputProps("bwlimit")}
        />
      </Advanced>
    </FormDialog>
  );
}

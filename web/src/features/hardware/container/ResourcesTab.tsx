import { IconCpu, IconDatabase, IconDeviceSdCard, IconFolder, IconPlug } from "@tabler/icons-react";

import type { Guest } from "@/api";
import { t } from "@/i18n";
import { openDialog, Panel } from "@/ui";

import { AddMenu } from "../AddMenu";
import { type Config, isOn, keysOf, mounts } from "../config";
import { type Context, device, unused, volume } from "../devices";
import { LeftBehind } from "../LeftBehind";
import { allKeys } from "../pending";
import { PendingNotice, type Setting, SettingsTable } from "../SettingsTable";
import { WithContext } from "../WithContext";
import { AddBindMountEditor, AddMountEditor, CoresEditor, DeviceEditor, MemoryEditor, MountEditor } from "./editors";
import { coresSummary, deviceSummary, isBindMount, memorySummary, mountSummary } from "./summaries";

function limits({ guest, may }: Context): Setting[] {
  return [
    {
      label: "CPU",
      icon: IconCpu,
      keys: ["cores", "cpulimit", "cpuunits"],
      summary: coresSummary,
      allowed: may("CPU"),
      editor: <CoresEditor guest={guest} />,
    },
    {
      label: t("Memory"),
      icon: IconDeviceSdCard,
      keys: ["memory", "swap"],
      summary: memorySummary,
      allowed: may("Memory"),
      editor: <MemoryEditor guest={guest} />,
    },
  ];
}

function mount(context: Context, all: Config, slot: string): Setting {
  const row = {
    label: slot === "rootfs" ? t("Root disk") : t("Mount point {{slot}}", { slot }),
    summary: mountSummary,
    editor: <MountEditor guest={context.guest} slot={slot} />,
  };
  if (!isBindMount(all, slot)) return volume(context, slot, { ...row, icon: IconDatabase });
  const removal = {
    message: t("The container loses access to the directory. Its data stays on the node."),
    allowed: context.root && slot !== "rootfs",
  };
  return device(context, slot, { ...row, icon: IconFolder, allowed: context.root, removal });
}

function Resources(props: Context) {
  // The volumes of a privileged container hold programs that run as the node's root.
  const reserved = !props.root && !isOn(props.versions.next.unprivileged);
  const context = { ...props, may: (name: string) => props.may(name) && !(reserved && name === "Disk") };
  const { guest, versions, may, root } = context;
  const all = allKeys(versions);
  const system = limits(context);
  const devices = [
    ...mounts(all).map((slot) => mount(context, all, slot)),
    ...keysOf(all, "dev").map((slot) =>
      device(context, slot, {
        label: t("Device {{slot}}", { slot }),
        icon: IconPlug,
        summary: deviceSummary,
        allowed: root,
        editor: <DeviceEditor guest={guest} slot={slot} />,
      }),
    ),
    ...keysOf(all, "unused").map((key) => unused(context, all, key, AddMountEditor)),
  ];
  const add = (
    <AddMenu
      label={t("Add")}
      items={[
        [t("Mount point"), may("Disk"), () => openDialog(<AddMountEditor guest={guest} />)],
        [t("Bind mount"), root, () => openDialog(<AddBindMountEditor guest={guest} />)],
        [t("Device of the node"), root, () => openDialog(<DeviceEditor guest={guest} />)],
      ]}
    />
  );
  return (
    <>
      <LeftBehind {...context} />
      <PendingNotice settings={[...system, ...devices]} versions={versions} />
      <Panel title={t("Limits")} flush>
        <SettingsTable label={t("Limits")} settings={system} {...{ guest, versions }} />
      </Panel>
      <Panel title={t("Volumes and devices")} actions={add} flush>
        <SettingsTable label={t("Volumes and devices")} settings={devices} {...{ guest, versions }} />
      </Panel>
    </>
  );
}

export default function ResourcesTab({ guest }: { guest: Guest }) {
  return <WithContext guest={guest} view={Resources} />;
}

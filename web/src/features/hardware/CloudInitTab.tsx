import { Button, NativeSelect } from "@mantine/core";
import { IconCloud } from "@tabler/icons-react";

import { api, type Guest, guestAcl, guestLabel, guestPath, isActive, useCan, useGet, useGuestConfig } from "@/api";
import { t } from "@/i18n";
import {
  choices,
  confirm,
  Empty,
  followTask,
  labelOf,
  Loaded,
  Notice,
  openDialog,
  Panel,
  PlainText,
  useUrlState,
} from "@/ui";

import { cloudInitSettings, dataKinds } from "./cloudInitSettings";
import { type Config, drives, read, toConfig } from "./config";
import { AddCloudInitEditor } from "./driveEditors";
import { type PendingRow, versions } from "./pending";
import { PendingNotice, SettingsTable } from "./SettingsTable";

function Preview({ guest, config }: { guest: Guest; config: Config }) {
  const [type, setType] = useUrlState("data", "user");
  const snippet = read(config, `cicustom:${type}`);
  const dump = useGet<string>(`${guestPath(guest)}/cloudinit/dump`, { type }, { poll: 15_000, enabled: !snippet });
  const selector = (
    <NativeSelect
      size="xs"
      aria-label={t("File")}
      data={choices(dataKinds()).filter(({ value }) => value !== "vendor")}
      value={type}
      onChange={(event) => setType(event.currentTarget.value)}
    />
  );
  return (
    <Panel title={t("Preview")} actions={selector}>
      {snippet ? (
        <Notice>{t("The snippet {{snippet}} replaces this file.", { snippet })}</Notice>
      ) : (
        <Loaded query={dump}>{(text) => <PlainText text={text} label={labelOf(dataKinds(), type)} />}</Loaded>
      )}
    </Panel>
  );
}

/** The server writes the drive only when the guest starts, so a running guest has to reboot. */
function regenerate(guest: Guest): void {
  const name = guestLabel(guest);
  confirm({
    title: t("Reboot {{name}} to regenerate its cloud-init drive?", { name }),
    message: t("If a setting has changed, cloud-init treats the guest as new and creates new SSH host keys."),
    submitLabel: t("Reboot"),
    onConfirm: () => followTask(`${t("Reboot")}: ${name}`, api.post(`${guestPath(guest)}/status/reboot`)),
  });
}

function Settings({ guest, config }: { guest: Guest; config: Config }) {
  const can = useCan();
  const query = useGet<PendingRow[]>(`${guestPath(guest)}/cloudinit`);
  const settings = cloudInitSettings(guest, config, can(guestAcl(guest), "VM.Config.Cloudinit"));
  const action = isActive(guest) && can(guestAcl(guest), "VM.PowerMgmt") && (
    <Button variant="default" onClick={() => regenerate(guest)}>
      {t("Regenerate drive")}
    </Button>
  );
  return (
    <>
      <PendingNotice settings={settings} versions={versions(query.data ?? [])} />
      <Panel
        title={t("Settings")}
        description={t("The drive is regenerated from these settings at every start.")}
        actions={action}
        flush
      >
        <Loaded query={query}>
          {(rows) => (
            <SettingsTable guest={guest} label="Cloud-init" settings={settings} versions={versions(rows)} noRevert />
          )}
        </Loaded>
      </Panel>
      <Preview guest={guest} config={config} />
    </>
  );
}

function NoDrive({ guest }: { guest: Guest }) {
  const action = useCan()(guestAcl(guest), "VM.Config.Disk") && (
    <Button variant="default" onClick={() => openDialog(<AddCloudInitEditor guest={guest} />)}>
      {t("Add cloud-init drive")}
    </Button>
  );
  return (
    <Panel>
      <Empty icon={IconCloud} title={t("No cloud-init drive")} action={action}>
        {t("Cloud-init sets up the user, SSH keys and IP addresses of a cloud image when the guest boots.")}
      </Empty>
    </Panel>
  );
}

export default function CloudInitTab({ guest }: { guest: Guest }) {
  return (
    <Loaded query={useGuestConfig(guest)}>
      {(values) => {
        const config = toConfig(values);
        return drives(config, "cloudinit").length > 0 ? (
          <Settings guest={guest} config={config} />
        ) : (
          <NoDrive guest={guest} />
        );
      }}
    </Loaded>
  );
}

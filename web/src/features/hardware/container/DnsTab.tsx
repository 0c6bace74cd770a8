import type { Guest } from "@/api";
import { t } from "@/i18n";
import { Panel } from "@/ui";

import type { Context } from "../devices";
import { Editor } from "../Editor";
import type { Field } from "../fields";
import { PendingNotice, type Setting, SettingsTable } from "../SettingsTable";
import { WithContext } from "../WithContext";

function Dns({ guest, versions, may }: Context) {
  const fields: Field[] = [
    {
      id: "hostname",
      label: t("Hostname"),
      description: t("Letters, digits, hyphens and dots, as in a host name."),
      placeholder: `CT${guest.vmid}`,
    },
    {
      id: "nameserver",
      label: t("DNS servers"),
      description: t("Separate addresses with spaces."),
      placeholder: t("Not set"),
    },
    { id: "searchdomain", label: t("Search domain"), placeholder: t("Not set") },
  ];
  const settings = fields.map((field): Setting => ({
    label: field.label,
    keys: [field.id],
    summary: (config) => config[field.id] ?? field.placeholder,
    allowed: may("Network"),
    editor: <Editor guest={guest} title={field.label} fields={[field]} />,
  }));
  return (
    <>
      <PendingNotice {...{ settings, versions }} />
      <Panel
        title="DNS"
        description={t("Without DNS servers and a search domain, the container uses those of its node.")}
        flush
      >
        <SettingsTable label="DNS" {...{ guest, settings, versions }} />
      </Panel>
    </>
  );
}

export default function DnsTab({ guest }: { guest: Guest }) {
  return <WithContext guest={guest} view={Dns} />;
}

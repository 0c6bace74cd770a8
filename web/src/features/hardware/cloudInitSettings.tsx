import type { Guest } from "@/api";
import { t } from "@/i18n";
import { choices, errorText, labelOf, yesNo } from "@/ui";

import { addressFields, addressSummary } from "./addresses";
import { checkSshKeys, useFiles } from "./choices";
import { type Config, decodeKeys, encodeKeys, fileName, isOn, keysOf, properties, write } from "./config";
import { Editor, type EditorProps } from "./Editor";
import type { Setting } from "./SettingsTable";
import { list } from "./summaries";

export function dataKinds(): Record<string, string> {
  return { user: t("User data"), network: t("Network data"), meta: t("Metadata"), vendor: t("Vendor data") };
}

function SnippetsEditor({ guest }: { guest: Guest }) {
  const { files, loading, error } = useFiles("snippets", guest.node);
  const note =
    loading || files.length > 0
      ? t("A snippet replaces the generated file, including the settings on this page that the file would contain.")
      : t("This node has no snippets. Upload one on the page of a storage that allows snippets.");
  return (
    <Editor
      guest={guest}
      title={t("Custom snippets")}
      note={error ? errorText(error) : note}
      fields={choices(dataKinds()).map(({ value, label }) => ({
        id: `cicustom:${value}`,
        label,
        options: [{ value: "", label: value === "vendor" ? t("None") : t("Generated") }, ...files],
      }))}
    />
  );
}

/** One line for each key, with its comment and type. */
function keysSummary({ sshkeys }: Config): string {
  const lines = decodeKeys(sshkeys)
    .split("\n")
    .filter((line) => !/^\s*(#|$)/.test(line));
  const described = lines.map((line) => {
    const [, type, data = "", comment] = /(\S+)\s+(AAAA\S+)\s*(.*)/.exec(line) ?? [];
    return type ? list(comment || `…${data.slice(-12)}`, type) : line;
  });
  return described.join("\n") || t("None");
}

export function cloudInitSettings(guest: Guest, config: Config, allowed: boolean): Setting[] {
  const row = (label: string, keys: string[], summary: Setting["summary"], fields: EditorProps["fields"]): Setting => ({
    ...{ label, keys, summary, allowed },
    editor: <Editor guest={guest} title={label} fields={fields} />,
  });
  const formats = {
    "": t("Depends on the operating system"),
    nocloud: "NoCloud",
    configdrive2: "ConfigDrive 2",
    opennebula: "OpenNebula",
  };
  return [
    row(t("User"), ["ciuser"], ({ ciuser }) => ciuser ?? t("The image's default user"), [
      { id: "ciuser", label: t("User name"), placeholder: t("The image's default user") },
    ]),
    row(
      t("Password"),
      ["cipassword"],
      ({ cipassword }) => (cipassword ? "••••••••" : t("None")),
      (current, stored) => [
        {
          id: "cipassword",
          label: t("New password"),
          type: "password",
          read: () => "",
          write: (draft, password) => (draft.cipassword = password),
          required: true,
          hidden: current("remove") === "1",
        },
        {
          id: "remove",
          label: t("Remove the password"),
          type: "check",
          write: (draft) => (draft.cipassword = undefined),
          hidden: !stored.cipassword,
        },
      ],
    ),
    row(t("SSH keys"), ["sshkeys"], keysSummary, [
      {
        id: "sshkeys",
        label: t("SSH public keys"),
        description: t("One key per line."),
        type: "lines",
        validate: checkSshKeys,
        read: ({ sshkeys }) => decodeKeys(sshkeys),
        write: (draft, text) => write(draft, "sshkeys", encodeKeys(text)),
      },
    ]),
    ...keysOf(config, "net").map((slot) => {
      const key = slot.replace("net", "ipconfig");
      return row(
        t("IP addresses of {{slot}}", { slot }),
        [key],
        (from) => addressSummary(from, key),
        (current, stored) => [...addressFields(key, "", current, stored), ...addressFields(key, "6", current, stored)],
      );
    }),
    row(
      "DNS",
      ["nameserver", "searchdomain"],
      ({ nameserver, searchdomain: domain }) =>
        list(nameserver ?? t("The node's servers"), domain && t("search domain {{domain}}", { domain })),
      [
        {
          id: "nameserver",
          label: t("DNS servers"),
          description: t("Separate addresses with spaces."),
          placeholder: t("The node's servers"),
        },
        { id: "searchdomain", label: t("Search domain") },
      ],
    ),
    row(t("Package upgrade"), ["ciupgrade"], ({ ciupgrade }) => yesNo(isOn(ciupgrade, true)), [
      { id: "ciupgrade", label: t("Upgrade packages at the first boot"), type: "check", fallback: "1" },
    ]),
    row(t("Data format"), ["citype"], ({ citype }) => labelOf(formats, citype ?? ""), [
      { id: "citype", label: t("Data format"), options: choices(formats) },
    ]),
    {
      label: t("Custom snippets"),
      keys: ["cicustom"],
      summary: (from) =>
        Object.entries(properties(from, "cicustom"))
          .map(([kind, volume = ""]) => `${labelOf(dataKinds(), kind)}: ${fileName(volume)}`)
          .join("\n") || t("None"),
      allowed,
      editor: <SnippetsEditor guest={guest} />,
    },
  ];
}

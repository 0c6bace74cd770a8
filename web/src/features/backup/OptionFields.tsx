import { NativeSelect, type NativeSelectProps, Textarea, type TextareaProps } from "@mantine/core";

import type { NodeStorage } from "@/api";
import { t } from "@/i18n";
import { choices, formatBytes, withCurrent } from "@/ui";

import { compressionNames, modeHint, modeNames } from "./options";

type SelectProps = Omit<NativeSelectProps, "value"> & { value?: string };

export function TargetField({ targets, value = "", ...props }: SelectProps & { targets: NodeStorage[] }) {
  const offered = targets.map(({ storage, avail }) => ({
    value: storage,
    label: avail ? t("{{storage}} ({{size}} free)", { storage, size: formatBytes(avail) }) : storage,
  }));
  const local = targets.find(({ storage }) => storage === value)?.shared === 0;
  return (
    <NativeSelect
      label={t("Storage")}
      description={local && t("This storage is not shared, so the backups are lost with their node.")}
      data={withCurrent(offered, value)}
      value={value}
      {...props}
    />
  );
}

export function ModeField(props: SelectProps) {
  return (
    <NativeSelect label={t("Mode")} description={modeHint(props.value ?? "")} data={choices(modeNames())} {...props} />
  );
}

/** A repository always compresses, so it has no such field. */
export function CompressionField({ target, ...props }: SelectProps & { target?: NodeStorage }) {
  if (target?.plugintype === "kopia") return null;
  const offered = withCurrent(choices(compressionNames()), props.value ?? "");
  return <NativeSelect label={t("Compression")} data={offered} {...props} />;
}

export function NotesField(props: TextareaProps) {
  const list = "{{guestname}}, {{vmid}}, {{node}}, {{cluster}}";
  return (
    <Textarea
      label={t("Notes")}
      description={t("You can use these variables: {{list}}", { list })}
      rows={2}
      {...props}
    />
  );
}

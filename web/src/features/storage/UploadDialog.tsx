import { Group, Input, Stack, Text, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";
import { useWindowEvent } from "@mantine/hooks";
import { IconUpload } from "@tabler/icons-react";
import { useEffect, useRef, useState } from "react";

import { uploadFile, type UploadState, waitTask } from "@/api";
import { t } from "@/i18n";
import { formatBytes, formatDuration, formatPercent, formatRate, formatUsage, FormDialog, Meter, notify } from "@/ui";

import { DropZone } from "./DropZone";
import {
  checksumError,
  checksumHint,
  checksumParams,
  extensions,
  fileField,
  maxSnippetBytes,
  nameError,
  suggestName,
} from "./files";
import type { NodeState } from "./status";
import classes from "./storage.module.css";
import { placePath, useVolumes } from "./storages";

function UploadProgress({ size, fraction, rate }: UploadState & { size: number }) {
  const remaining = rate && formatDuration(Math.ceil((size * (1 - fraction)) / rate));
  return (
    <Stack gap={6}>
      <Group justify="space-between" fz="sm">
        <span>
          {formatUsage(size * fraction, size)} ({formatPercent(fraction)})
        </span>
        {fraction === 1 ? (
          <span>{t("Saving the file…")}</span>
        ) : (
          remaining && <span>{t("{{rate}}, {{time}} left", { rate: formatRate(rate), time: remaining })}</span>
        )}
      </Group>
      <Meter value={fraction} label={t("Upload progress")} plain />
      <Text size="xs" c="dimmed">
        {t("Closing this dialog cancels the upload.")}
      </Text>
    </Stack>
  );
}

function sizeError(file: File | undefined, content: string, { available }: NodeState): string | undefined {
  if (!file) return undefined;
  if (content === "snippets" && file.size > maxSnippetBytes) return t("A snippet can be at most 1 MiB.");
  if (available !== undefined && file.size > available)
    return t("The storage has only {{size}} free.", { size: formatBytes(available) });
  return undefined;
}

export function UploadDialog({ state, content, dropped }: { state: NodeState; content: string; dropped?: File }) {
  const volumes = useVolumes(state).data;
  const [file, setFile] = useState(dropped);
  const [progress, setProgress] = useState<UploadState>();
  const form = useForm({
    initialValues: { filename: suggestName(dropped?.name ?? ""), checksum: "" },
    validate: { filename: (name) => nameError(name, content, volumes), checksum: checksumError },
  });
  const transfer = useRef<AbortController>(null);
  useEffect(() => () => transfer.current?.abort(), []);
  useWindowEvent("beforeunload", (event) => {
    if (progress) event.preventDefault();
  });

  const choose = (chosen: File | undefined) => {
    if (!chosen || progress) return;
    setFile(chosen);
    form.setFieldValue("filename", suggestName(chosen.name));
  };
  const send = async ({ filename, checksum }: typeof form.values) => {
    if (!file) return;
    transfer.current = new AbortController();
    setProgress({ fraction: 0 });
    const params = { content, filename, ...checksumParams(checksum) };
    const { signal } = transfer.current;
    try {
      await waitTask(
        uploadFile({ apiPath: `${placePath(state)}/upload`, params, file, signal, onProgress: setProgress }),
      );
      notify(t("{{name}} uploaded", { name: filename }));
    } finally {
      setProgress(undefined);
    }
  };
  const tooLarge = sizeError(file, content, state);
  const busy = progress !== undefined;
  return (
    <FormDialog
      title={t("Upload to {{storage}} on {{node}}", { storage: state.storage, node: state.node })}
      submitLabel={t("Upload")}
      form={form}
      disabled={!file || tooLarge !== undefined}
      fieldFor={fileField}
      onSubmit={send}
    >
      <DropZone onFile={choose}>
        <div className={classes.picker}>
          <IconUpload size={20} aria-hidden />
          <Text size="sm" fw={500}>
            {file?.name ?? t("Choose a file, or drop it here")}
          </Text>
          {file && <Text size="xs">{formatBytes(file.size)}</Text>}
          <input
            data-autofocus
            type="file"
            aria-label={t("File")}
            // Some file pickers match only the last extension.
            accept={extensions[content]?.map((one) => one.slice(one.lastIndexOf("."))).join(",")}
            disabled={busy}
            onChange={({ currentTarget }) => choose(currentTarget.files?.[0])}
          />
        </div>
      </DropZone>
      {tooLarge && <Input.Error role="alert">{tooLarge}</Input.Error>}
      <TextInput
        label={t("File name")}
        description={
          content === "snippets" && t("An uploaded snippet is not executable, so it cannot be a hook script.")
        }
        readOnly={busy}
        {...form.getInputProps("filename")}
      />
      <TextInput
        label={t("Checksum")}
        description={checksumHint(form.values.checksum)}
        spellCheck={false}
        readOnly={busy}
        {...form.getInputProps("checksum")}
      />
      {progress && file && <UploadProgress {...progress} size={file.size} />}
    </FormDialog>
  );
}

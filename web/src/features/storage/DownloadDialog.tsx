import { Checkbox, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";
import { useEffect, useEffectEvent, useRef, useState } from "react";

import { api, path, useGet } from "@/api";
import { t } from "@/i18n";
import { errorText, followTask, formatBytes, FormDialog } from "@/ui";

import {
  checksumError,
  checksumHint,
  checksumParams,
  fileField,
  nameError,
  splitCompression,
  suggestName,
} from "./files";
import { type Place, placePath, useVolumes } from "./storages";

const isWebUrl = (text: string) => /^https?:\/\/[^/\s]+/i.test(text);

export function DownloadDialog({ state: place, content }: { state: Place; content: string }) {
  const volumes = useVolumes(place).data;
  const form = useForm({
    initialValues: { url: "", filename: "", checksum: "", verify: true },
    validate: {
      url: (url) => (isWebUrl(url.trim()) ? null : t("Enter an address that starts with https:// or http://.")),
      filename: (name) => nameError(name, content, volumes),
      checksum: checksumError,
    },
  });

  // The node contacts the server, so query only a complete URL instead of each keystroke.
  const [finished, setFinished] = useState("");
  const metadata = useGet<{ filename?: string; size?: number }>(
    path`/nodes/${place.node}/query-url-metadata`,
    { url: finished, "verify-certificates": form.values.verify },
    { enabled: isWebUrl(finished), poll: false, live: false },
  );
  const suggested = useRef("");
  const suggest = useEffectEvent((name: string) => {
    if (form.values.filename === "" || form.values.filename === suggested.current) form.setFieldValue("filename", name);
    suggested.current = name;
  });
  const name = metadata.data?.filename ?? /\/\/.*\/([^/]+)$/.exec(finished.replace(/[?#].*/, ""))?.[1];
  const [plain, compression] = splitCompression(name ?? "", content);
  useEffect(() => {
    if (plain) suggest(suggestName(plain));
  }, [plain]);

  const hint = () => {
    if (metadata.error) return errorText(metadata.error);
    if (metadata.isFetching) return t("Checking the address…");
    if (metadata.data?.size !== undefined) return t("Size: {{size}}", { size: formatBytes(metadata.data.size) });
    return t("Node {{node}} downloads the file directly.", { node: place.node });
  };
  const finish = () => setFinished(form.values.url.trim());
  return (
    <FormDialog
      title={t("Download to {{storage}}", { storage: place.storage })}
      submitLabel={t("Download")}
      form={form}
      fieldFor={fileField}
      onSubmit={({ url, filename, checksum, verify }) =>
        followTask(
          `${t("Download")}: ${filename}`,
          api.post(`${placePath(place)}/download-url`, {
            url: url.trim(),
            content,
            filename,
            compression: url.trim() === finished ? compression : splitCompression(url.trim(), content)[1],
            "verify-certificates": verify,
            ...checksumParams(checksum),
          }),
        )
      }
    >
      <TextInput
        data-autofocus
        label="URL"
        type="url"
        description={hint()}
        {...form.getInputProps("url")}
        onBlur={finish}
      />
      <TextInput
        label={t("File name")}
        description={compression && t("The download is decompressed. The checksum is that of the compressed file.")}
        {...form.getInputProps("filename")}
      />
      <TextInput
        label={t("Checksum")}
        description={checksumHint(form.values.checksum)}
        spellCheck={false}
        {...form.getInputProps("checksum")}
      />
      <Checkbox label={t("Verify the server's certificate")} {...form.getInputProps("verify", { type: "checkbox" })} />
    </FormDialog>
  );
}

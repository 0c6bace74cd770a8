import { api, type Params } from "@/api";
import { t } from "@/i18n";
import { notifyError } from "@/ui";

export interface EncodedFile {
  filename: string;
  /** The gzip-compressed content, in base64. */
  data: string;
}

export function saveFile({ filename, data }: EncodedFile): void {
  const bytes = Uint8Array.from(atob(data), (char) => char.charCodeAt(0));
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob([bytes], { type: "application/gzip" }));
  link.download = filename;
  link.click();
  // The browser reads the file after the click has returned.
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
}

/** Downloads a cluster configuration backup from an API path and saves it as a file. */
export async function downloadConfig(apiPath: string, params: Params): Promise<void> {
  try {
    saveFile(await api.post<EncodedFile>(apiPath, params));
  } catch (error) {
    notifyError(t("Download backup"), error);
  }
}

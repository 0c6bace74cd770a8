import { api } from "@/api";
import { type EncodedFile, saveFile } from "@/features/cluster/download";
import { t } from "@/i18n";
import { confirm } from "@/ui";

export function openSupportBundle(): void {
  confirm({
    title: t("Support bundle"),
    message: t(
      "The archive has the status, configuration and recent logs of all nodes. Secrets are removed, but names and addresses are not. Its file README.txt lists what could not be collected.",
    ),
    submitLabel: t("Download"),
    onConfirm: async () => saveFile(await api.post<EncodedFile>("/sauh/support-bundle")),
  });
}

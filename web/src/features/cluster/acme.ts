import { useGet } from "@/api";
import type { ACMEAccountName, ACMEPlugin } from "@/api/wire";

export const accountsPath = "/cluster/acme/account";
export const pluginsPath = "/cluster/acme/plugins";
export const clusterCertificatePath = "/sauh/cluster/certificate";

/** The plugin that answers HTTP challenges. */
export const standalone = "standalone";

export const useAccounts = () => useGet<ACMEAccountName[]>(accountsPath);
export const usePlugins = () => useGet<ACMEPlugin[]>(pluginsPath);

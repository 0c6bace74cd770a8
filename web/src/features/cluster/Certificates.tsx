import { Button } from "@mantine/core";

import { api, useCan, useGet, waitTask } from "@/api";
import type { ClusterCertificate } from "@/api/wire";
import { t } from "@/i18n";
import { confirm, Empty, formatTime, Loaded, openDialog, Panel, Properties } from "@/ui";

import { clusterCertificatePath } from "./acme";
import { AcmeAccounts } from "./AcmeAccounts";
import { AcmePlugins } from "./AcmePlugins";
import { useClusterAddress } from "./Address";
import OrderDialog from "./OrderDialog";

export function Certificates() {
  const query = useGet<ClusterCertificate>(clusterCertificatePath);
  const name = useClusterAddress().data?.name;
  const mayEdit = useCan()("/", "Sys.Modify");
  const names = query.data?.names?.join(", ");
  const revoke = () =>
    confirm({
      title: t("Revoke the certificate of {{name}}?", { name: names ?? "" }),
      message: t("Browsers then get a certificate from the cluster's own CA, and show a warning."),
      submitLabel: t("Revoke"),
      danger: true,
      onConfirm: () => waitTask(api.delete(clusterCertificatePath)),
    });
  const actions = mayEdit && (
    <>
      {names && (
        <Button variant="default" onClick={revoke}>
          {t("Revoke")}
        </Button>
      )}
      {name && (
        <Button onClick={() => openDialog(<OrderDialog initial={{ ...query.data, domains: name }} />)}>
          {t("Order certificate")}
        </Button>
      )}
    </>
  );
  return (
    <>
      <Panel
        title={t("Certificate of the cluster's name")}
        description={t("Each node's page has the certificate for its own name.")}
        actions={actions}
      >
        <Loaded query={query}>
          {({ issuer, notafter, renewal, account }) =>
            notafter && renewal ? (
              <Properties
                rows={[
                  [t("Names"), names],
                  [t("Issuer"), issuer],
                  [t("Valid until"), formatTime(notafter)],
                  [t("Renewal"), formatTime(renewal)],
                  [t("Account"), account],
                ]}
              />
            ) : (
              <Empty title={t("No trusted certificate")}>
                {name
                  ? t("Order one to avoid browser warnings.")
                  : t("First give the cluster address a DNS name, on the Address tab.")}
              </Empty>
            )
          }
        </Loaded>
      </Panel>
      <AcmeAccounts />
      {mayEdit && <AcmePlugins />}
    </>
  );
}

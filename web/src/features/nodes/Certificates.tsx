import { Button, Group, Text, Textarea } from "@mantine/core";
import { useForm } from "@mantine/form";
import { lazy } from "react";

import { api, parseProperties, path, useCan, useGet } from "@/api";
import { t } from "@/i18n";
import {
  confirm,
  CopyBlock,
  formatTime,
  FormDialog,
  Loaded,
  openDialog,
  Panel,
  Properties,
  required,
  Status,
  useNow,
} from "@/ui";

const OrderDialog = lazy(() => import("@/features/cluster/OrderDialog"));

interface Certificate {
  filename: string;
  subject: string;
  issuer: string;
  san: string[];
  notbefore: number;
  notafter: number;
  fingerprint: string;
}

const isCustom = ({ filename }: Certificate) => filename === "pveproxy-ssl.pem";
const customPath = (node: string) => path`/nodes/${node}/certificates/custom`;
const expiryWarningSeconds = 30 * 86400;

function InstallDialog({ node, replace }: { node: string; replace: boolean }) {
  const form = useForm({
    initialValues: { certificates: "", key: "" },
    validate: { certificates: required, key: (key) => (replace ? null : required(key)) },
  });
  return (
    <FormDialog
      title={t("Install a certificate on {{node}}", { node })}
      size="lg"
      submitLabel={t("Install")}
      form={form}
      onSubmit={({ certificates, key }) =>
        api.post(customPath(node), { certificates, key: key || undefined, force: replace })
      }
    >
      <Text size="sm">
        {t(
          "It applies at once to the full domain names that it contains. Connections by IP address keep the cluster certificate.",
        )}
      </Text>
      <Textarea
        data-autofocus
        label={t("Certificate chain (PEM)")}
        rows={6}
        spellCheck={false}
        {...form.getInputProps("certificates")}
      />
      <Textarea
        label={t("Private key (PEM)")}
        description={replace && t("Leave it empty to keep the current key.")}
        rows={6}
        spellCheck={false}
        {...form.getInputProps("key")}
      />
    </FormDialog>
  );
}

function Details({ certificate }: { certificate: Certificate }) {
  const left = certificate.notafter - useNow();
  const expiry = (
    <Group gap={8}>
      {formatTime(certificate.notafter)}
      {left < expiryWarningSeconds && (
        <Status tone={left < 0 ? "bad" : "warn"}>{left < 0 ? t("Expired") : t("Expires soon")}</Status>
      )}
    </Group>
  );
  return (
    <Properties
      rows={[
        [t("Subject"), certificate.subject],
        [t("Issuer"), certificate.issuer],
        [t("Names"), certificate.san.join(", ")],
        [t("Valid from"), formatTime(certificate.notbefore)],
        [t("Valid until"), expiry],
        [t("SHA-256 fingerprint"), <CopyBlock key="sum" value={certificate.fingerprint} />],
      ]}
    />
  );
}

/** The initial values of the order dialog, from the node's ACME options. */
function savedOrder(config: Record<string, string>) {
  const acme = parseProperties(config.acme ?? "");
  const domains = Object.entries(config)
    .filter(([key]) => key.startsWith("acmedomain"))
    .map(([, value]) => parseProperties(value, "domain"));
  const names = [...(acme.domains?.split(";") ?? []), ...domains.map(({ domain }) => domain)];
  return { ...domains[0], account: acme.account, domains: names.join(", ") };
}

export function Certificates({ node }: { node: string }) {
  const query = useGet<Certificate[]>(path`/nodes/${node}/certificates/info`, undefined, { poll: false });
  const mayEdit = useCan()(`/nodes/${node}`, "Sys.Modify");
  const mayOrder = useCan()("/", "Sys.Modify");
  const config = useGet<Record<string, string>>(path`/nodes/${node}/config`, undefined, { enabled: mayOrder }).data;
  const custom = query.data?.find(isCustom);
  const remove = () =>
    confirm({
      title: t("Remove the custom certificate of {{node}}?", { node }),
      message: t("The certificate and its private key are deleted. All clients then get the cluster certificate."),
      submitLabel: t("Remove"),
      danger: true,
      onConfirm: () => api.delete(customPath(node)),
    });
  const renew = () =>
    confirm({
      title: t("Renew the certificate of {{node}}?", { node }),
      message: t("Nothing restarts. Clients that have pinned the certificate's fingerprint must log in again."),
      submitLabel: t("Renew"),
      onConfirm: () => api.post(path`/sauh/nodes/${node}/certificate/renew`),
    });
  const renewButton = mayEdit && (
    <Button variant="default" onClick={renew}>
      {t("Renew")}
    </Button>
  );
  const actions = mayEdit && (
    <>
      {custom && (
        <Button variant="default" onClick={remove}>
          {t("Remove")}
        </Button>
      )}
      {config && (
        <Button variant="default" onClick={() => openDialog(<OrderDialog node={node} initial={savedOrder(config)} />)}>
          {t("Order certificate")}
        </Button>
      )}
      <Button onClick={() => openDialog(<InstallDialog node={node} replace={!!custom} />)}>
        {t("Install certificate")}
      </Button>
    </>
  );
  return (
    <Loaded query={query}>
      {([cluster]) => (
        <>
          <Panel
            title={t("Cluster certificate")}
            description={t("The node renews it a year before it expires.")}
            actions={renewButton}
          >
            {cluster && <Details certificate={cluster} />}
          </Panel>
          <Panel title={t("Custom certificate")} actions={actions}>
            {custom ? (
              <Details certificate={custom} />
            ) : (
              <Text size="sm" c="dimmed">
                {t("None. Install a certificate from a trusted authority to avoid browser warnings.")}
              </Text>
            )}
          </Panel>
        </>
      )}
    </Loaded>
  );
}

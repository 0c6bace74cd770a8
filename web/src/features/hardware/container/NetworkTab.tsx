import { IconNetwork } from "@tabler/icons-react";

import { type Guest, guestPath, useGet } from "@/api";
import { t } from "@/i18n";
import { AddButton, DataTable, Empty, Loaded, noValue, Panel } from "@/ui";

import { keysOf } from "../config";
import { type Context, device } from "../devices";
import classes from "../hardware.module.css";
import { allKeys } from "../pending";
import { PendingNotice, SettingsTable } from "../SettingsTable";
import { WithContext } from "../WithContext";
import { InterfaceEditor } from "./editors";
import { interfaceSummary } from "./summaries";

interface Interface {
  name: string;
  hwaddr: string;
  "ip-addresses"?: { "ip-address": string; prefix: number }[];
}

function CurrentAddresses({ guest }: { guest: Guest }) {
  const query = useGet<Interface[] | null>(`${guestPath(guest)}/interfaces`);
  const addresses = (one: Interface) =>
    one["ip-addresses"]?.map((ip) => `${ip["ip-address"]}/${ip.prefix}`).join("\n") || noValue;
  return (
    <Panel title={t("Current addresses")} flush>
      <Loaded query={query}>
        {(interfaces) => (
          <DataTable
            label={t("Current addresses")}
            rows={interfaces?.filter(({ name }) => name !== "lo") ?? []}
            rowKey={({ name }) => name}
            empty={<Empty title={t("No NICs")} />}
            columns={[
              { title: t("Name"), width: "26%", render: ({ name }) => name },
              { title: t("IP addresses"), render: (one) => <div className={classes.value}>{addresses(one)}</div> },
              { title: t("MAC address"), wide: true, render: ({ hwaddr }) => hwaddr.toUpperCase() },
            ]}
          />
        )}
      </Loaded>
    </Panel>
  );
}

function Network(context: Context) {
  const { guest, versions, may } = context;
  const settings = keysOf(allKeys(versions), "net").map((slot) =>
    device(context, slot, {
      label: `NIC ${slot}`,
      icon: IconNetwork,
      summary: interfaceSummary,
      allowed: may("Network"),
      editor: <InterfaceEditor guest={guest} slot={slot} />,
    }),
  );
  const add = may("Network") && <AddButton secondary label={t("Add NIC")} dialog={<InterfaceEditor guest={guest} />} />;
  return (
    <>
      <PendingNotice {...{ settings, versions }} />
      <Panel title={t("Network interfaces")} actions={add} flush>
        {settings.length > 0 ? (
          <SettingsTable label={t("Network interfaces")} {...{ guest, settings, versions }} />
        ) : (
          <Empty icon={IconNetwork} title={t("No NICs")} />
        )}
      </Panel>
      {guest.status === "running" && <CurrentAddresses guest={guest} />}
    </>
  );
}

export default function NetworkTab({ guest }: { guest: Guest }) {
  return <WithContext guest={guest} view={Network} />;
}

import { Button, Checkbox, NativeSelect, SimpleGrid } from "@mantine/core";
import { useForm } from "@mantine/form";

import {
  api,
  type Guest,
  guestAcl,
  guestLabel,
  guestPath,
  parseProperties,
  useCan,
  useGet,
  useGuestConfig,
} from "@/api";
import { t } from "@/i18n";
import { FormDialog, href, Loaded, Notice, openDialog, Panel, Properties, Status, TextLink } from "@/ui";

import { Aliases, IpSets } from "./Addresses";
import { actionName, logLevels, Rules } from "./Rules";
import { clusterBase, slow } from "./scope";

type Options = Record<string, string | number | undefined>;

function withDefaults(options: Options) {
  const flag = (key: string, otherwise: number) => (options[key] ?? otherwise) === 1;
  const level = (key: string) => String(options[key] ?? "").replace("nolog", "");
  return {
    enable: flag("enable", 0),
    policy_in: String(options.policy_in ?? "DROP"),
    policy_out: String(options.policy_out ?? "ACCEPT"),
    log_level_in: level("log_level_in"),
    log_level_out: level("log_level_out"),
    macfilter: flag("macfilter", 1),
    ipfilter: flag("ipfilter", 0),
    dhcp: flag("dhcp", 1),
    ndp: flag("ndp", 1),
    radv: flag("radv", 0),
  };
}

function OptionsDialog({ guest, options }: { guest: Guest; options: Options }) {
  const form = useForm({ initialValues: withDefaults(options) });
  const policies = ["ACCEPT", "DROP", "REJECT"].map((value) => ({ value, label: actionName(value) }));
  const flag = (key: string, label: string) => (
    <Checkbox label={label} {...form.getInputProps(key, { type: "checkbox" })} />
  );
  return (
    <FormDialog
      title={t("Firewall options of {{name}}", { name: guestLabel(guest) })}
      size="lg"
      submitLabel={t("Save")}
      form={form}
      onSubmit={(values) => {
        const changed = Object.entries(values).filter(([key]) => form.isDirty(key));
        return api.put(
          `${guestPath(guest)}/firewall/options`,
          Object.fromEntries(changed.map(([key, value]) => [key, value === "" ? "nolog" : value])),
        );
      }}
    >
      {flag("enable", t("Enable the firewall of this guest"))}
      <SimpleGrid cols={{ base: 1, xs: 2 }}>
        <NativeSelect label={t("Incoming policy")} data={policies} {...form.getInputProps("policy_in")} />
        <NativeSelect label={t("Outgoing policy")} data={policies} {...form.getInputProps("policy_out")} />
        <NativeSelect
          label={t("Log dropped incoming packets")}
          data={logLevels()}
          {...form.getInputProps("log_level_in")}
        />
        <NativeSelect
          label={t("Log dropped outgoing packets")}
          data={logLevels()}
          {...form.getInputProps("log_level_out")}
        />
      </SimpleGrid>
      {flag("macfilter", t("Allow only the NIC's own MAC address as the source"))}
      {flag("ipfilter", t("Allow only the addresses in the IP set ipfilter-net0 (for net0) as the source"))}
      {flag("dhcp", t("Allow DHCP"))}
      {flag("ndp", t("Allow IPv6 neighbor discovery"))}
      {flag("radv", t("Allow the guest to send router advertisements"))}
    </FormDialog>
  );
}

/** Traffic is filtered only if the cluster, the guest and the NIC all have the firewall enabled. */
function State({ guest, options, mayEdit }: { guest: Guest; options: Options; mayEdit: boolean }) {
  const audit = useCan()("/", "Sys.Audit");
  const cluster = useGet<Options>(`${clusterBase}/options`, undefined, { ...slow, enabled: audit }).data;
  const nics = Object.entries(useGuestConfig(guest).data ?? {}).filter(([key]) => /^net\d+$/.test(key));
  const unfiltered = nics.filter(([, value]) => parseProperties(value).firewall !== "1").map(([key]) => key);
  const { enable, policy_in, policy_out } = withDefaults(options);
  const edit = mayEdit && (
    <Button variant="default" onClick={() => openDialog(<OptionsDialog guest={guest} options={options} />)}>
      {t("Edit options")}
    </Button>
  );
  return (
    <>
      {enable && cluster && !cluster.enable && (
        <Notice tone="warn" title={t("These rules are not in effect")}>
          {t("The firewall is disabled for the cluster.")}{" "}
          <TextLink to="/firewall">{t("Open the cluster firewall")}</TextLink>
        </Notice>
      )}
      {enable && unfiltered.length > 0 && (
        <Notice tone="warn" title={t("Not filtered: {{nics}}", { nics: unfiltered.join(", ") })}>
          {t("Enable the firewall in the settings of each NIC.")}{" "}
          <TextLink to={href.guest(guest.vmid, "hardware")}>{t("Open the Hardware tab")}</TextLink>
        </Notice>
      )}
      <Panel title={t("Options")} actions={edit}>
        <Properties
          rows={[
            [
              t("Status"),
              <Status key="status" tone={enable ? "good" : "neutral"}>
                {enable ? t("Enabled") : t("Disabled")}
              </Status>,
            ],
            [t("Incoming policy"), actionName(policy_in)],
            [t("Outgoing policy"), actionName(policy_out)],
          ]}
        />
      </Panel>
    </>
  );
}

export default function GuestFirewallTab({ guest }: { guest: Guest }) {
  const scope = { base: `${guestPath(guest)}/firewall`, mayEdit: useCan()(guestAcl(guest), "VM.Config.Network") };
  const query = useGet<Options>(`${scope.base}/options`, undefined, slow);
  return (
    <Loaded query={query}>
      {(options) => (
        <>
          <State guest={guest} options={options} mayEdit={scope.mayEdit} />
          <Rules
            scope={scope}
            list={`${scope.base}/rules`}
            title={t("Rules")}
            description={t("The first matching rule applies. Otherwise, the policy applies.")}
          />
          <Aliases {...scope} />
          <IpSets {...scope} />
        </>
      )}
    </Loaded>
  );
}

import {
  type Guest,
  guestAcl,
  guestLabel,
  guestPath,
  isContainer,
  parseProperties,
  useCan,
  useGet,
  useGuestConfig,
} from "@/api";
import { t } from "@/i18n";
import { href, Loaded, Notice, TextLink } from "@/ui";

import { Aliases, IpSets } from "./Addresses";
import { Log } from "./Log";
import { OptionsPanel } from "./Options";
import { Rules } from "./Rules";
import { type Options, slow } from "./scope";

/** Traffic is filtered only if the cluster, the guest and the NIC all have the firewall enabled. */
function UnfilteredNics({ guest }: { guest: Guest }) {
  const nics = Object.entries(useGuestConfig(guest).data ?? {}).filter(([key]) => /^net\d+$/.test(key));
  const unfiltered = nics.filter(([, value]) => parseProperties(value).firewall !== "1").map(([key]) => key);
  if (unfiltered.length === 0) return null;
  return (
    <Notice tone="warn" title={t("Not filtered: {{nics}}", { nics: unfiltered.join(", ") })}>
      {t("Enable the firewall in the settings of each NIC.")}{" "}
      {isContainer(guest) ? (
        <TextLink to={href.guest(guest.vmid, "network")}>{t("Open the Network tab")}</TextLink>
      ) : (
        <TextLink to={href.guest(guest.vmid, "hardware")}>{t("Open the Hardware tab")}</TextLink>
      )}
    </Notice>
  );
}

export default function GuestFirewallTab({ guest }: { guest: Guest }) {
  const can = useCan();
  const scope = { base: `${guestPath(guest)}/firewall`, mayEdit: can(guestAcl(guest), "VM.Config.Network") };
  const query = useGet<Options>(`${scope.base}/options`, undefined, slow);
  return (
    <Loaded query={query}>
      {(options) => (
        <>
          {options.enable === 1 && <UnfilteredNics guest={guest} />}
          <OptionsPanel
            scope={scope}
            name={guestLabel(guest)}
            options={options}
            enableLabel={t("Enable the firewall of this guest")}
            flags={[
              ["macfilter", true, t("Allow only the NIC's own MAC address as the source")],
              ["ipfilter", false, t("Allow only the addresses in the IP set ipfilter-net0 (for net0) as the source")],
              ["dhcp", true, t("Allow DHCP")],
              ["ndp", true, t("Allow IPv6 neighbor discovery")],
              ["radv", false, t("Allow the guest to send router advertisements")],
            ]}
          />
          <Rules
            scope={scope}
            list={`${scope.base}/rules`}
            title={t("Rules")}
            description={t("The first matching rule applies. Otherwise, the policy applies.")}
          />
          <Aliases {...scope} />
          <IpSets {...scope} />
          {can(guestAcl(guest), "VM.Console") && <Log {...scope} />}
        </>
      )}
    </Loaded>
  );
}

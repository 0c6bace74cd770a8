import { path, useCan, useGet } from "@/api";
import { t } from "@/i18n";
import { Loaded } from "@/ui";

import { Log } from "./Log";
import { OptionsPanel } from "./Options";
import { Rules } from "./Rules";
import { type Options, slow } from "./scope";

export default function NodeFirewallTab({ node }: { node: string }) {
  const can = useCan();
  const scope = { base: path`/nodes/${node}/firewall`, mayEdit: can(`/nodes/${node}`, "Sys.Modify"), forNodes: true };
  const query = useGet<Options>(`${scope.base}/options`, undefined, slow);
  return (
    <Loaded query={query}>
      {(options) => (
        <>
          <OptionsPanel
            scope={scope}
            name={node}
            options={options}
            enableLabel={t("Enable the firewall of this node")}
            flags={[
              ["ndp", true, t("Allow IPv6 neighbor discovery")],
              ["nf_conntrack_allow_invalid", false, t("Apply the rules to invalid packets instead of dropping them")],
            ]}
          />
          <Rules
            scope={scope}
            list={`${scope.base}/rules`}
            title={t("Rules")}
            description={t("They apply to this node's own traffic, before the rules for all nodes.")}
          />
          {can(`/nodes/${node}`, "Sys.Syslog") && <Log {...scope} />}
        </>
      )}
    </Loaded>
  );
}

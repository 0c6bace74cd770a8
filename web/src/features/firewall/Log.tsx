import { IconFileText } from "@tabler/icons-react";

import { useGet } from "@/api";
import { t } from "@/i18n";
import { Empty, Loaded, Panel, PlainText } from "@/ui";

import type { Scope } from "./scope";

const shownLines = 500;

/** The most recent packets that the rules of a guest or node logged. */
export function Log({ base }: Scope) {
  const query = useGet<{ t: string }[]>(`${base}/log`, { limit: 0 }, { poll: 5000, live: false });
  return (
    <Panel title={t("Log")} flush={query.data?.length === 0}>
      <Loaded query={query}>
        {(lines) =>
          lines.length === 0 ? (
            <Empty icon={IconFileText} title={t("No logged packets")}>
              {t("Set a log level on a rule, or in the options, to see packets here.")}
            </Empty>
          ) : (
            <PlainText
              label={t("Firewall log")}
              text={lines
                .slice(-shownLines)
                .map((line) => line.t)
                .join("\n")}
              follow
            />
          )
        }
      </Loaded>
    </Panel>
  );
}

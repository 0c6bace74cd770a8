import { t } from "@/i18n";
import { Page, PageTabs } from "@/ui";

import { Groups } from "./Groups";
import PermissionsPanel from "./PermissionsPanel";
import { Pools } from "./Pools";
import { Realms } from "./Realms";
import { Roles } from "./Roles";
import { Tokens } from "./Tokens";
import { Users } from "./Users";

export default function AccessPage({ tab }: { tab?: string }) {
  return (
    <Page title={t("Access")} description={t("A permission gives a user, group or token a role on a path.")}>
      <PageTabs
        base="/access"
        current={tab}
        tabs={[
          { id: "", label: t("Users"), content: <Users /> },
          { id: "groups", label: t("Groups"), content: <Groups /> },
          { id: "tokens", label: t("API tokens"), content: <Tokens /> },
          { id: "roles", label: t("Roles"), content: <Roles /> },
          { id: "permissions", label: t("Permissions"), content: <PermissionsPanel /> },
          { id: "pools", label: t("Pools"), content: <Pools /> },
          { id: "realms", label: t("Realms"), content: <Realms /> },
        ]}
      />
    </Page>
  );
}

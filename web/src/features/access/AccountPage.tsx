import { Button } from "@mantine/core";

import { useSession } from "@/api";
import { t } from "@/i18n";
import { openDialog, Page, Panel } from "@/ui";

import { realmOf, useRealms } from "./data";
import { Factors } from "./Factors";
import { PasswordDialog } from "./passwords";
import { EffectivePermissions } from "./EffectivePermissions";
import { Tokens } from "./Tokens";

export default function AccountPage() {
  const { username } = useSession();
  const type = useRealms().data?.find(({ realm }) => realm === realmOf(username))?.type;
  const changePassword = realmOf(username) === "pve" && (
    <Button variant="default" onClick={() => openDialog(<PasswordDialog userid={username} />)}>
      {t("Change password")}
    </Button>
  );
  return (
    <Page title={t("My account")} description={username} actions={changePassword}>
      {/* An OpenID provider asks for its own second factors. */}
      {type && type !== "openid" && <Factors userid={username} />}
      <Tokens userid={username} />
      <Panel title={t("Effective permissions")} flush>
        <EffectivePermissions id={username} />
      </Panel>
    </Page>
  );
}

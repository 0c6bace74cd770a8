import { t } from "@/i18n";
import { Page } from "@/ui";

import AuditTrail from "./AuditTrail";

export default function AuditPage() {
  return (
    <Page title={t("Audit trail")}>
      <AuditTrail />
    </Page>
  );
}

import { t } from "@/i18n";
import { Page } from "@/ui";

import { GuestList } from "./GuestList";
import { Orphans } from "./Orphans";

export default function GuestsPage() {
  return (
    <Page title={t("Guests")}>
      <Orphans />
      <GuestList />
    </Page>
  );
}

import { useCan } from "@/api";
import { t } from "@/i18n";
import { Page, PageTabs } from "@/ui";

import { Catalog } from "./Catalog";
import { Sources } from "./Sources";

export default function ImagesPage({ tab }: { tab?: string }) {
  const can = useCan();
  return (
    <Page
      title={t("Images")}
      description={t("Cloud images and container templates. Each is downloaded and verified when it is first used.")}
    >
      <PageTabs
        base="/images"
        current={tab}
        tabs={[
          { id: "", label: t("Catalog"), content: <Catalog /> },
          { id: "sources", label: t("Sources"), content: <Sources />, hidden: !can("/", "Sys.Audit") },
        ]}
      />
    </Page>
  );
}

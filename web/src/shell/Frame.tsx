import { Burger, Button, Group, Kbd, Menu, UnstyledButton } from "@mantine/core";
import { useHotkeys } from "@mantine/hooks";
import { IconCubePlus, IconLogout, IconPlus, IconSearch, IconUser } from "@tabler/icons-react";
import { lazy, Suspense, useState } from "react";
import { Link, useLocation } from "wouter";

import { logOut, useCan, usePermissions, useSession, useSessionQuery } from "@/api";
import { TaskBar } from "@/features/tasks/TaskBar";
import { t } from "@/i18n";
import { Boundary, Loaded, Loading, notifyError, openDialog } from "@/ui";

import { Banners } from "./Banners";
import { Preferences } from "./Preferences";
import { Routes } from "./Routes";
import { Search } from "./Search";
import { useSections } from "./sections";
import classes from "./shell.module.css";
import { Tree } from "./Tree";

const CreateContainerDialog = lazy(() => import("@/features/create/CreateContainerDialog"));
const CreateDialog = lazy(() => import("@/features/create/CreateDialog"));

function openSearch() {
  if (!document.querySelector("[role=dialog]")) openDialog(<Search />);
}

function Header({ menuOpen, onMenu }: { menuOpen: boolean; onMenu: () => void }) {
  const { username, cluster, node, version } = useSession();
  const can = useCan();
  useHotkeys([
    ["mod+K", openSearch],
    ["/", openSearch],
  ]);
  return (
    <header className={classes.header}>
      <Burger opened={menuOpen} onClick={onMenu} hiddenFrom="md" size="sm" aria-label={t("Navigation")} />
      <Link href="/" className={classes.brand}>
        <img src="/icon.svg" alt="" width={26} height={26} />
        <strong>Sauh</strong>
        <span>{cluster}</span>
      </Link>
      <UnstyledButton className={classes.search} onClick={openSearch} aria-keyshortcuts="/ Control+K">
        <IconSearch size={15} aria-hidden />
        <span>{t("Search by name, ID, tag, IP or MAC")}</span>
        <Kbd size="xs" aria-hidden>
          /
        </Kbd>
      </UnstyledButton>
      <Group gap={6} wrap="nowrap">
        {can.anywhere("VM.Allocate") && (
          <Button
            className={classes.compact}
            aria-label={t("Create VM")}
            leftSection={<IconPlus size={15} aria-hidden />}
            onClick={() => openDialog(<CreateDialog />)}
          >
            {t("Create VM")}
          </Button>
        )}
        {can.anywhere("VM.Allocate") && (
          <Button
            variant="default"
            className={classes.compact}
            aria-label={t("Create container")}
            leftSection={<IconCubePlus size={15} aria-hidden />}
            onClick={() => openDialog(<CreateContainerDialog />)}
          >
            {t("Create container")}
          </Button>
        )}
        <Preferences />
        <Menu width={230}>
          <Menu.Target>
            <Button
              variant="default"
              className={classes.compact}
              aria-label={username}
              leftSection={<IconUser size={15} aria-hidden />}
            >
              {username}
            </Button>
          </Menu.Target>
          <Menu.Dropdown>
            <Menu.Label>{t("Sauh {{version}} on node {{node}}", { version, node })}</Menu.Label>
            <Menu.Item component={Link} href="/account">
              {t("My account")}
            </Menu.Item>
            <Menu.Item component="a" href="/licenses.txt" target="_blank">
              {t("Third-party licenses")}
            </Menu.Item>
            <Menu.Divider />
            <Menu.Item
              leftSection={<IconLogout size={15} aria-hidden />}
              onClick={() => logOut().catch((error: unknown) => notifyError(t("Log out"), error))}
            >
              {t("Log out")}
            </Menu.Item>
          </Menu.Dropdown>
        </Menu>
      </Group>
    </header>
  );
}

function Sections({ page }: { page: string }) {
  const section = `/${page.split("/")[1] ?? ""}`;
  return (
    <nav aria-label={t("Main")} className={classes.sections}>
      {useSections().map(({ href, label, icon: SectionIcon }) => (
        <Link key={href} href={href} className={classes.item} aria-current={href === section ? "page" : undefined}>
          <SectionIcon size={16} stroke={1.75} aria-hidden />
          {label}
        </Link>
      ))}
    </nav>
  );
}

/** The header, the navigation with the resource tree, the current page and the task log. */
export function Frame() {
  const [page] = useLocation();
  const permissions = usePermissions();
  const stale = useSessionQuery().isError;
  // On a phone the navigation covers the page on which it was opened.
  const [menuPage, setMenuPage] = useState<string>();
  if (menuPage !== undefined && menuPage !== page) setMenuPage(undefined);
  const menuOpen = menuPage === page;
  return (
    <div className={classes.frame} data-menu={menuOpen || undefined} data-stale={stale || undefined}>
      <a href="#main" className={classes.skip}>
        {t("Skip to content")}
      </a>
      <Header menuOpen={menuOpen} onMenu={() => setMenuPage(menuOpen ? undefined : page)} />
      <aside className={classes.sidebar} aria-label={t("Navigation")}>
        <Sections page={page} />
        <Tree page={page} />
      </aside>
      <div className={classes.content}>
        <Banners />
        {/* The key resets the scroll position and the state for each object, but not for each of its tabs. */}
        <main id="main" tabIndex={-1} key={page.match(/^\/(guests|nodes|storage|tasks)\/[^/]+|^\/[^/]*/)?.[0]}>
          <Boundary>
            <Suspense fallback={<Loading />}>
              {permissions.data ? <Routes /> : <Loaded query={permissions}>{() => null}</Loaded>}
            </Suspense>
          </Boundary>
        </main>
        <TaskBar />
      </div>
    </div>
  );
}

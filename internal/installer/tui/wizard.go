// Package tui is the text installer: a sequence of pages that fill in an installer.Plan, in English or Indonesian.
//
// Invariant: it starts the installation only after the user has typed the name of the disk. Start reading with [Run].
package tui

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/gdamore/tcell/v2"
	"github.com/rivo/tview"

	"sauh.dev/sauh/internal/installer"
)

// wizard holds the plan, and what the user typed, so that going back loses nothing.
type wizard struct {
	screen
	machine installer.Machine
	plan    installer.Plan

	hostName, password, repeated, timeZone string
	address, gateway, dns, clusterAddress  string
	clusterName, member                    string
	clusterChoice, profileChoice           int
}

// Run asks for the plan on terminal, installs it, and returns when the user wants to reboot. serial is the name of the
// terminal's serial port, or "".
func Run(ctx context.Context, terminal tcell.Screen, m installer.Machine, serial string) error {
	w := &wizard{machine: m, plan: installer.Plan{Serial: serial}}
	w.app = tview.NewApplication().SetScreen(terminal).SetRoot(tview.NewBox(), true)
	w.app.SetInputCapture(func(key *tcell.EventKey) *tcell.EventKey {
		if key.Key() == tcell.KeyCtrlC { // it would stop the application
			return nil
		}
		return key
	})
	result := make(chan error, 1)
	go func() {
		result <- w.run(ctx)
		w.app.Stop()
	}()
	if err := w.app.Run(); err != nil {
		return err // the terminal has failed, and the program exits
	}
	return <-result
}

func (w *wizard) run(ctx context.Context) error {
	pages := []func(context.Context) error{
		w.language, w.disk, w.system, w.managementNetwork, w.clusterNetwork, w.membership, w.install,
	}
	for at := 0; at < len(pages); {
		switch err := pages[at](ctx); {
		case err == nil:
			at++
		case ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(err, errBack):
			at = max(at-1, 0)
		default: // the page starts again
			_, _ = w.choose(ctx, page{
				w.t("Error"), w.t("This step has failed. Alt+F9 opens a root shell, and Alt+F1 returns."), err,
			},
				0, w.t("Try again"))
		}
	}
	return nil
}

func (w *wizard) language(ctx context.Context) error {
	w.texts = nil
	choice, err := w.choose(ctx, page{title: "Language / Bahasa", text: "Choose a language.\nPilih bahasa."},
		0, "English", "Bahasa Indonesia")
	if choice == 1 {
		w.texts, w.timeZone = indonesian(), cmp.Or(w.timeZone, "Asia/Jakarta")
	}
	return err
}

func (w *wizard) contents(d installer.Disk) string {
	if contents := d.Contents(); contents != "" {
		return w.t("holds data: %s", contents)
	}
	return w.t("no data found")
}

func (w *wizard) disk(ctx context.Context) error {
	disks, err := w.machine.Disks(ctx)
	if err != nil {
		return err
	} else if len(disks) == 0 {
		return &installer.Problem{
			Format: "no disk was found; attach one, or set the controller to AHCI in the firmware",
		}
	}
	var items []string
	for _, d := range disks {
		name, rest, _ := strings.Cut(d.String(), "  ")
		items = append(items, name+"  ("+w.contents(d)+")  "+rest)
	}
	p := page{
		title: w.t("System disk"),
		text: w.t("Choose the disk for the system. It will be erased after you confirm the last page. " +
			"Other disks are not changed; you can use them for Ceph or ZFS later."),
	}
	choice := slices.IndexFunc(disks, func(d installer.Disk) bool { return d.Name == w.plan.Disk.Name })
	for {
		if choice, err = w.choose(ctx, p, choice, items...); err != nil {
			return err
		}
		if p.err = disks[choice].Check(disks); p.err == nil {
			w.plan.Disk = disks[choice]
			return nil
		}
	}
}

func (w *wizard) system(ctx context.Context) error {
	w.timeZone = cmp.Or(w.timeZone, "UTC")
	same := func(text string) error {
		if text != w.password {
			w.repeated = ""
			return &installer.Problem{Format: "the passwords differ"}
		}
		return nil
	}
	return w.ask(ctx, page{
		title: w.t("Name and password"),
		text: w.t("Give each node its own name, such as n1. You log in as root with this password, " +
			"on the console and in the web UI. It needs at least 8 characters. The keyboard has the US layout."),
	}, w.t("Next"),
		field{label: w.t("Host name"), value: &w.hostName, accept: w.plan.SetHostName},
		field{label: w.t("Root password"), value: &w.password, secret: true, accept: w.plan.SetPassword},
		field{label: w.t("Repeat the password"), value: &w.repeated, secret: true, accept: same},
		field{label: w.t("Time zone"), value: &w.timeZone, accept: w.plan.SetTimeZone})
}

func (w *wizard) summary() string {
	p := &w.plan
	cluster, membership := w.t("none"), w.t("create or join one later")
	if p.Cluster.NIC != "" {
		cluster = p.Cluster.NIC + "  " + p.Cluster.Address.String()
	}
	if p.ClusterName != "" {
		membership = w.t("create %s, with the HA profile %s", p.ClusterName, p.HAProfile)
	} else if p.JoinKey != "" {
		membership = w.t("join the cluster of %s", w.member)
	}
	return w.t("Node:        %s  (%s)\nManagement:  %s  %s\nSecond NIC:  %s\nCluster:     %s", p.Node, p.TimeZone,
		p.Mgmt.NIC, p.Mgmt.Address, cluster, membership)
}

func (w *wizard) install(ctx context.Context) error {
	disk, typed := w.plan.Disk, ""
	named := func(text string) error {
		if strings.TrimPrefix(strings.TrimSpace(text), "/dev/") != disk.Name {
			return &installer.Problem{
				Format: "type %s to erase this disk, or press Esc to go back", Args: []any{disk.Name},
			}
		}
		return nil
	}
	warning := w.t("ALL DATA ON THIS DISK WILL BE ERASED:") + "\n" + disk.String() + "\n(" + w.contents(disk) + ")"
	err := w.ask(ctx, page{title: w.t("Confirm"), text: w.summary() + "\n\n" + warning},
		w.t("Erase the disk and install"),
		field{label: w.t("Type %s to confirm", disk.Name), value: &typed, accept: named})
	if err != nil {
		return err
	}
	progress := w.t("Installing on %s.", disk.Path()) + "\n"
	err = w.machine.Install(ctx, &w.plan, func(title string) {
		progress += "\n" + cmp.Or(w.texts[title], title) + " ..."
		w.busy(w.t("Installing"), progress)
	})
	if err != nil {
		return err
	}
	for {
		_, err := w.choose(ctx,
			page{
				title: w.t("Finished"),
				text: w.t("Sauh is installed. Remove the installation medium, and reboot. When the console shows the "+
					"certificate's fingerprint, open this address and log in as root:") +
					"\n\n" + w.plan.URL(),
			}, 0, w.t("Reboot"))
		if !errors.Is(err, errBack) {
			return err
		}
	}
}

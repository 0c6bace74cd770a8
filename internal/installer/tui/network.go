package tui

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/installer"
)

// dhcpTimeout is as long as a user will wait on a network without a DHCP server.
const dhcpTimeout = 10 * time.Second

// chooseNIC offers the NICs other than taken. If taken is not empty, the user may also choose none, which is "".
func (w *wizard) chooseNIC(ctx context.Context, p page, current, taken string) (string, error) {
	nics, err := w.machine.NICs(ctx)
	if err != nil {
		return "", err
	}
	var names, items []string
	for _, nic := range nics {
		state := w.t("not connected")
		if nic.Connected {
			state = w.t("connected")
		}
		if nic.Name != taken {
			names, items = append(names, nic.Name),
				append(items, fmt.Sprintf("%-15s  %s  %s", nic.Name, nic.MAC, state))
		}
	}
	if taken != "" {
		items = append(items, w.t("None: use one network for everything"))
	} else if len(names) == 0 {
		return "", &installer.Problem{Format: "no Ethernet NIC was found; a node cannot use Wi-Fi"}
	}
	choice, err := w.choose(ctx, p, slices.Index(names, current), items...)
	return append(names, "")[choice], err
}

// acceptIfUnused returns a field validator that calls set, and then checks that no other machine has the address.
func (w *wizard) acceptIfUnused(
	ctx context.Context, title string, link *installer.Link, set func(string) error,
) func(string) error {
	return func(text string) error {
		if err := set(text); err != nil {
			return err
		}
		w.busy(title, w.t("Checking that %s is not in use.", link.Address.Addr()))
		return w.machine.CheckUnused(ctx, *link)
	}
}

func (w *wizard) managementNetwork(ctx context.Context) error {
	p, title := &w.plan, w.t("Management network")
	for {
		nic, err := w.chooseNIC(ctx, page{
			title: title, text: w.t("Choose the NIC through which you and the guests reach this node."),
		}, p.Mgmt.NIC, "")
		if err != nil {
			return err
		}
		text := w.t("Enter a static address with its prefix length, such as 192.0.2.11/24. The gateway and the DNS " +
			"server are optional.")
		if nic != p.Mgmt.NIC || w.address == "" {
			w.busy(title, w.t("Looking for a DHCP server on %s.", nic))
			limited, cancel := context.WithTimeout(ctx, dhcpTimeout)
			if lease, err := w.machine.DHCP(limited, nic); err == nil {
				w.address, w.gateway, w.dns = lease.Address.String(), lease.Gateway, lease.DNS
				text = w.t("DHCP has assigned these values. You can keep the address as the node's static one: then " +
					"reserve it in the DHCP server, so that no other machine gets it. Otherwise enter an address " +
					"outside the DHCP range.")
			}
			cancel()
		}
		p.Mgmt.NIC = nic
		err = w.ask(ctx, page{title: title, text: text}, w.t("Next"),
			field{
				label: w.t("Address"), value: &w.address, accept: w.acceptIfUnused(ctx, title, &p.Mgmt, p.SetAddress),
			},
			field{label: w.t("Gateway"), value: &w.gateway, accept: p.SetGateway},
			field{label: w.t("DNS server"), value: &w.dns, accept: p.SetDNS})
		if !errors.Is(err, errBack) {
			return err
		}
	}
}

func (w *wizard) clusterNetwork(ctx context.Context) error {
	p, title := &w.plan, w.t("Cluster network")
	for {
		nic, err := w.chooseNIC(ctx, page{
			title: title,
			text: w.t("Choose a second NIC for a private network between the nodes. It carries migrations and " +
				"storage traffic, and keeps the cluster together if the other network fails."),
		}, p.Cluster.NIC, p.Mgmt.NIC)
		if err != nil {
			return err
		}
		if p.Cluster = (installer.Link{NIC: nic}); nic == "" {
			return nil
		}
		err = w.ask(ctx, page{title: title, text: w.t("Enter an address in a subnet that only the nodes use, such as " +
			"10.10.10.1/24 on the first node and 10.10.10.2/24 on the second.")}, w.t("Next"),
			field{
				label: w.t("Address"), value: &w.clusterAddress,
				accept: w.acceptIfUnused(ctx, title, &p.Cluster, p.SetClusterAddress),
			})
		if !errors.Is(err, errBack) {
			return err
		}
	}
}

func (w *wizard) membership(ctx context.Context) (err error) {
	for {
		w.clusterChoice, err = w.choose(ctx,
			page{
				title: w.t("Cluster"),
				text: w.t(
					"The first node creates the cluster, and the others join it. High availability needs three nodes.",
				),
			}, w.clusterChoice,
			w.t("Create a cluster"), w.t("Join a cluster"), w.t("Decide later in the web UI"))
		if err != nil {
			return err
		}
		w.plan.ClusterName, w.plan.HAProfile, w.plan.JoinKey = "", "", ""
		switch w.clusterChoice {
		case 0:
			err = w.create(ctx)
		case 1:
			err = w.join(ctx)
		}
		if !errors.Is(err, errBack) {
			return err
		}
	}
}

func (w *wizard) create(ctx context.Context) error {
	w.clusterName = cmp.Or(w.clusterName, "sauh")
	for {
		err := w.ask(ctx, page{title: w.t("Create a cluster"), text: w.t("You cannot change the name later.")},
			w.t("Next"),
			field{label: w.t("Cluster name"), value: &w.clusterName, accept: w.plan.SetClusterName})
		if err != nil {
			return err
		}
		choice, err := w.choose(ctx, page{
			title: w.t("HA profile"),
			text: w.t("The profile sets how long a node may be unresponsive before its guests restart on another " +
				"one. You cannot change it later."),
		}, w.profileChoice,
			w.t("Default: for physical machines"), w.t("Fast: if network outages never last 4 seconds"),
			w.t("Slow: for VMs on a laptop or another busy host"))
		if err == nil {
			w.profileChoice = choice
			w.plan.HAProfile = []string{lease.ProfileDefault, lease.ProfileFast, lease.ProfileSlow}[choice]
		}
		if !errors.Is(err, errBack) {
			return err
		}
	}
}

// join asks for a cluster member and gets a join key from it. It sends the password only after the user has seen the
// member's fingerprint.
func (w *wizard) join(ctx context.Context) error {
	if err := w.machine.Connect(ctx, &w.plan); err != nil {
		return err
	}
	title, request, password := w.t("Join a cluster"), api.PasswordJoin{}, ""
	contact := func(text string) (err error) {
		if request.Host, err = w.plan.Member(text); err != nil {
			return err
		}
		w.busy(title, w.t("Contacting %s.", request.Host))
		request.Fingerprint, err = w.machine.Fingerprint(ctx, request.Host)
		return err
	}
	logIn := func(text string) error {
		w.busy(title, w.t("Contacting %s.", request.Host))
		request.Password, password = text, ""
		return w.machine.Join(ctx, &w.plan, request)
	}
	for {
		err := w.ask(ctx, page{
			title: title,
			text: w.t("Enter the management address of a node that is in the cluster and running. " +
				"Its console shows the address."),
		}, w.t("Next"),
			field{label: w.t("Member's address"), value: &w.member, accept: contact})
		if err != nil {
			return err
		}
		half := len(request.Fingerprint) / 2
		text := w.t("Compare this fingerprint with the one on the console of %s. If they differ, press Esc: another "+
			"machine has responded.",
			request.Host) + "\n\n" + request.Fingerprint[:half] + "\n" + request.Fingerprint[half+1:]
		err = w.ask(ctx, page{title: title, text: text}, w.t("The fingerprints match"),
			field{label: w.t("Member's root password"), value: &password, secret: true, accept: logIn})
		if !errors.Is(err, errBack) {
			return err
		}
	}
}

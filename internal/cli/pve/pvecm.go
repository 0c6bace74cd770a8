package pve

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
)

const joinWithKey = "nodes join with a key: run 'sauh cluster key' on a member, then pass the key to 'sauh cluster " +
	"join' on the new node"

func pvecmCommand(env *command.Env) *cobra.Command {
	program := command.Group("pvecm", "Manage the cluster (Proxmox VE-compatible)", "  sauh pvecm status",
		pvecm(env, "status", "Show cluster, quorum, votes and members", func(w io.Writer, st api.ClusterStatus) {
			printPvecmStatus(env, w, st)
		}),
		pvecm(env, "nodes", "List cluster members", func(w io.Writer, st api.ClusterStatus) {
			membership(w, st, func(n api.NodeStatus) (string, string) { return fmt.Sprintf("%10d", n.ID), n.Name })
		}))
	addPVE(env, program, []pveCommand{
		{
			name: "create", aliasOf: "cluster create", args: "NAME",
			short: "Create a cluster with this node as its first member", example: "demo",
		},
		{
			name: "delnode", aliasOf: "cluster remove", args: "NODE",
			short: "Remove a permanently powered-off node from the cluster", example: "n3",
		},
		{
			name: "updatecerts", options: "force? silent? unmerge-known-hosts?", do: updateCerts, example: "--force",
			short: "Renew this node's certificate if it expires soon, or with --force in any case",
		},
		{name: "addnode", unsupported: joinWithKey},
		{
			name:        "qdevice",
			unsupported: "Sauh has no QDevice; for a third vote, add a witness (see 'sauh witness --help')",
		},
		{
			name:        "keygen",
			unsupported: "Sauh does not use Corosync keys; 'sauh cluster key' prints a key for joining nodes",
		},
		{name: "add", unsupported: joinWithKey},
		{
			name: "expected", unsupported: "expected votes cannot be overridden to regain quorum: " +
				"bring nodes back online, or if they are lost for good, run 'sauh cluster recover'",
		},
	})
	return program
}

// expiresSoon is the remaining validity below which updatecerts renews a certificate without --force.
const expiresSoon = 14 * 24 * time.Hour

// updateCerts keeps a valid certificate, because clients may have pinned its fingerprint. --silent hides errors.
func updateCerts(r *pveRun) error {
	if err := r.checkOptions("force", "silent", "unmerge-known-hosts"); err != nil {
		return err
	}
	if r.params.Get("unmerge-known-hosts") == "1" {
		fmt.Fprintln(r.env.Stderr, "warning: --unmerge-known-hosts has no effect: Sauh does not use SSH between nodes")
	}
	force, silent := r.params.Get("force") == "1", r.params.Get("silent") == "1"
	expires, err := certificateExpiry(r)
	switch {
	case err != nil:
	case force || time.Unix(expires, 0).Sub(r.env.Now()) < expiresSoon:
		err = r.env.Dispatch(r.ctx, "node", "certificate", "renew")
	case !silent:
		r.env.Say("the certificate of this node is valid until %s; use --force to renew it now",
			r.env.FormatTime(expires))
	}
	if silent {
		return nil
	}
	return err
}

func certificateExpiry(r *pveRun) (int64, error) {
	data, err := r.c.Call(r.ctx, http.MethodGet, "/nodes/"+client.LocalNode+"/certificates/info", nil)
	if err != nil {
		return 0, err
	}
	rows, err := pveRows(data)
	for _, row := range rows {
		if row["filename"] == "pve-ssl.pem" {
			return intValue(row["notafter"]), nil
		}
	}
	return 0, err
}

func pvecm(env *command.Env, use, short string, print func(io.Writer, api.ClusterStatus)) *cobra.Command {
	return &cobra.Command{
		Use: use, Short: short, Example: "  sauh pvecm " + use, Args: command.Args(),
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
			st, err := c.ClusterStatus(ctx)
			if err != nil {
				return err
			}
			print(env.Stdout, st)
			return nil
		}),
	}
}

// heading prints an underlined title.
func heading(w io.Writer, title string) {
	fmt.Fprintf(w, "%s\n%s\n", title, strings.Repeat("-", len(title)))
}

// pairs prints "Name:   value" with the values in Proxmox VE's column.
func pairs(w io.Writer, kv ...string) {
	for i := 0; i+1 < len(kv); i += 2 {
		fmt.Fprintln(w, strings.TrimRight(fmt.Sprintf("%-18s%s", kv[i]+":", kv[i+1]), " "))
	}
	fmt.Fprintln(w)
}

func printPvecmStatus(env *command.Env, w io.Writer, st api.ClusterStatus) {
	quorate, flags, quorum := "Yes", "Quorate", strconv.Itoa(st.Quorum)
	if !st.Quorate {
		quorate, flags, quorum = "No", "", quorum+" Activity blocked"
	}
	online, local, leader := 0, 0, 0
	for _, n := range st.Nodes {
		if n.Online {
			online++
		}
		if n.Name == st.Local {
			local = n.ID
		}
		if n.Name == st.Leader {
			leader = n.ID
		}
	}
	heading(w, "Cluster information")
	pairs(w, "Name", st.Name, "Config Version", strconv.FormatInt(st.ConfigVersion, 10), "Transport", "etcd",
		"Secure auth", "on")
	heading(w, "Quorum information")
	pairs(w, "Date", env.Now().Format(time.ANSIC), "Quorum provider", "etcd (raft)", "Nodes", strconv.Itoa(online),
		"Node ID", fmt.Sprintf("0x%08x", local), "Ring ID", fmt.Sprintf("%x.%x", leader, st.ConfigVersion), "Quorate",
		quorate)
	heading(w, "Votequorum information")
	pairs(w, "Expected votes", strconv.Itoa(st.ExpectedVotes), "Highest expected", strconv.Itoa(st.ExpectedVotes),
		"Total votes", strconv.Itoa(st.TotalVotes), "Quorum", quorum, "Flags", flags)
	membership(w, st, func(n api.NodeStatus) (string, string) { return fmt.Sprintf("0x%08x", n.ID), n.Mgmt })
}

// membership lists the online nodes, as corosync does.
func membership(w io.Writer, st api.ClusterStatus, row func(api.NodeStatus) (id, name string)) {
	heading(w, "Membership information")
	fmt.Fprintf(w, "%10s %10s %s\n", "Nodeid", "Votes", "Name")
	for _, n := range st.Nodes {
		if !n.Online {
			continue
		}
		id, name := row(n)
		if n.Name == st.Local {
			name += " (local)"
		}
		fmt.Fprintf(w, "%s %10d %s\n", id, n.Votes, name)
	}
}

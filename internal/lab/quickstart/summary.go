package quickstart

import (
	"fmt"
	"strings"

	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/lab/provision"
)

// printSummary prints the addresses, the login and four things to try, and ends with the web UI. The commands can be
// pasted in this order.
func (s *setup) printSummary() {
	id, home := s.guest.VMID, s.guest.Node
	s.progress("\nThe cluster is ready.\n")
	if s.web == s.forward {
		s.progress("  cluster  https://%s (stays available when a node fails)", s.web)
	}
	for _, n := range s.nodes {
		s.progress("  %-8s https://%s", n.Node, n.Forward)
	}
	password := s.state.Password
	if s.passwordWorks {
		s.progress("  login    %s, password %s", adminUser, password)
	} else {
		password = "YOUR_PASSWORD"
		s.progress("  login    %s with the password that you set; to reset it: %s",
			adminUser, s.command("exec %s -- sauh user password %s", home, adminUser))
	}
	if s.rootLogin {
		s.progress("  root     root@pam, password %s (for node shells, Ceph OSDs and fence devices)", s.state.Password)
	}
	s.progress("  storage  %s: %s", s.backend.Storage, s.backend.About)
	s.printNetwork()
	s.progress("  guest    %d (%s) runs on %s under HA, at %s inside the lab", id, s.guest.Name, home, guestAddress(id))
	if ct := s.container; ct.VMID != 0 {
		s.progress("  CT       %d (%s), a container, is on %s under HA, at %s",
			ct.VMID, ct.Name, ct.Node, guestAddress(ct.VMID))
	}
	var migrate strings.Builder
	migrate.WriteString(s.command("exec %s -- sauh vm migrate %d --to %s --online", home, id, s.target))
	for _, j := range s.jobs {
		// After a migration, HA can use the replica only when it has synced. The job refuses to run until its direction
		// has been reversed.
		if j.IdleReason != "" || j.Target != s.target && !j.Synchronous() {
			continue
		}
		comment := "Sync the replica, waiting if a sync is running. A failover loses the writes since the last sync."
		if j.Synchronous() {
			comment = "Wait for the replica to resync. A failover then loses no acknowledged write."
		}
		migrate.WriteString("\n     # " + comment +
			"\n     until " + s.command("exec %s -- sauh replication run %s", home, j.ID) + "; do sleep 2; done")
	}
	kind := "" // a VM, on a machine that cannot run containers
	if provision.CheckContainers() == nil {
		kind = "--container "
	}
	remove := s.command("down")
	if s.Name == lab.DefaultName && s.Program == "bin/sauh" { // as `make up` runs it
		remove = "sudo make down"
	}
	fmt.Fprintf(s.Out, `
Four things to try:

  1. Launch Debian, and log in with the command that this prints:
     %s

  2. Migrate the running guest %d:
     %s

  3. Cut the power of its new node, see HA recover the guest, and power the node on again:
     %s
     sleep 15; %s
     %s

  4. Log in to the API from this machine:
     echo 'username=%s&password=%s' |
       curl -sS --cacert %s -d @- https://%s/api2/json/access/ticket

To remove the lab with all its guests: %s

Open the web UI. Your browser warns about the certificate, because the cluster has its own CA.

  address   https://%s/
  user      %s
  password  %s
`,
		s.command("exec %s -- sauh launch debian:13 web %s--ha", home, kind), id, migrate.String(),
		s.command("power %s off", s.target), s.command("exec %s -- sauh ha status", home),
		s.command("power %s on", s.target),
		adminUser, password, s.caPath(), s.web, remove,
		s.web, adminUser, password)
}

func (s *setup) printNetwork() {
	access := "no internet access (turn it on with INTERNET=1 or --internet)"
	if s.state.Internet {
		access = "internet access"
	}
	s.progress("  network  %s: %s, with %s", s.network.Name, s.network.Subnet, access)
	for _, p := range s.lab.HostPorts() {
		s.progress("           %s", p)
	}
}

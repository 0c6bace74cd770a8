package cluster

import (
	"context"
	"net/netip"
	"regexp"
	"strconv"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
)

// Proxmox VE has link0 to link7. Sauh's two links are the management and the cluster network.
const (
	supportedLinks = 2
	allLinks       = 8
)

func (h *Membership) joinRoute() rest.Route {
	params := []rest.Param{
		rest.Required(rest.MaxText("hostname", 253)), rest.Required(rest.Secret(rest.Text("password"))),
		rest.Required(rest.Text("fingerprint")), rest.Text("link0"), rest.Text("link1"), rest.Count("votes"),
		rest.Unsupported(rest.Count("nodeid")), rest.Unsupported(rest.Flag("force")),
	}
	for i := supportedLinks; i < allLinks; i++ {
		params = append(params, rest.Unsupported(rest.Text("link"+strconv.Itoa(i))))
	}
	return rest.Handle("POST /cluster/config/join", h.joinWithPassword, params...)
}

func (h *Membership) joinWithPassword(ctx context.Context, c *rest.Call) (any, error) {
	if refused := refusedJoinParams(c.Args); len(refused) > 0 {
		return nil, rest.InvalidParams(refused)
	}
	mgmt, err := linkAddress(c.Args, "link0")
	if err != nil {
		return nil, err
	}
	cluster, err := linkAddress(c.Args, "link1")
	if err != nil {
		return nil, err
	}
	return h.cluster.JoinWithPassword(ctx, api.PasswordJoin{
		Host: c.Args["hostname"], Password: c.Args["password"], Fingerprint: c.Args["fingerprint"],
		Mgmt: mgmt, Cluster: cluster,
	})
}

// refusedJoinParams returns the reason for each parameter that Sauh cannot honor.
func refusedJoinParams(a rest.Args) map[string]string {
	refused := map[string]string{}
	if !isHost(a["hostname"]) {
		refused["hostname"] = "specify the host name or IP address of a cluster member, without a scheme or port"
	}
	if a["password"] == "" {
		refused["password"] = "specify the password of root on that member"
	}
	if a.Has("nodeid") {
		refused["nodeid"] = "the cluster assigns the node ID; omit this parameter"
	}
	if a.Int("votes", 1) != 1 {
		refused["votes"] = "every node has exactly one vote; omit this parameter"
	}
	if a.Bool("force") {
		refused["force"] = "a join cannot replace a member; run 'sauh cluster remove' for the old node, " +
			"and omit this parameter"
	}
	for i := supportedLinks; i < allLinks; i++ {
		if name := "link" + strconv.Itoa(i); a.Has(name) {
			refused[name] = "a node has two links: link0 for the management network and link1 for the cluster network"
		}
	}
	return refused
}

func isHost(s string) bool {
	addr, err := netip.ParseAddr(s)
	return err == nil && addr.Zone() == "" || regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9.-]*$`).MatchString(s)
}

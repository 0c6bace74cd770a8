package vm

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/pveimport"
)

// keepSettings selects the cluster settings of a guest (pool, firewall rules, replication jobs, HA resource) to import.
// With --with-settings, it moves them from g.Losses, the list of what the import drops, to the notes. Otherwise it
// selects none.
func (im *pveImport) keepSettings(ctx context.Context, g *pveimport.Guest) error {
	if !im.withSettings {
		g.Settings = nil
		return nil
	}
	st, err := im.c.ClusterStatus(ctx)
	if err != nil {
		return err
	}
	own := im.node
	if own == client.LocalNode {
		own = st.Local
	}
	g.Settings = slices.DeleteFunc(g.Settings, func(s pveimport.Setting) bool {
		isTarget := func(n api.NodeStatus) bool { return n.Name == s.Values["target"] && n.Name != own }
		return s.Kind == pveimport.Replication && !slices.ContainsFunc(st.Nodes, isTarget)
	})
	for _, s := range g.Settings {
		g.Losses = slices.DeleteFunc(g.Losses, func(l pveconf.Loss) bool { return l == s.Loss })
		g.Notes = append(g.Notes, "also imported: "+s.What)
	}
	return nil
}

// restoreSettings gives an imported guest its cluster settings, and counts those that the cluster refuses.
func (im *pveImport) restoreSettings(ctx context.Context, g *pveimport.Guest) (failed int) {
	for _, s := range g.Settings {
		if err := im.restore(ctx, g, s); err != nil {
			failed++
			im.env.Warn(fmt.Sprintf("WARN: guest %d was imported without %s (%s): %v", g.ID, s.What, s.Why, err))
		}
	}
	return failed
}

func (im *pveImport) restore(ctx context.Context, g *pveimport.Guest, s pveimport.Setting) error {
	switch s.Kind {
	case pveimport.Pool:
		pools, err := im.c.Pools(ctx)
		if err == nil && !slices.ContainsFunc(pools, func(p client.Pool) bool { return p.Name == s.Name }) {
			err = im.c.AddPool(ctx, s.Name, "")
		}
		if err != nil {
			return err
		}
		return im.c.ChangePool(ctx, s.Name, g.ID.String(), "", false, false)
	case pveimport.Firewall:
		return im.c.ImportFirewall(ctx, im.node, g.ID, s.Text)
	case pveimport.Replication:
		return im.c.AddReplication(ctx, s.Name, s.Values)
	case pveimport.HA:
		params := url.Values{"sid": {s.Name}, "state": {"stopped"}} // an import starts nothing
		for key, value := range s.Values {
			params.Set(key, value)
		}
		_, err := im.c.Call(ctx, http.MethodPost, "/cluster/ha/resources", params)
		return err
	}
	return errors.ErrUnsupported
}

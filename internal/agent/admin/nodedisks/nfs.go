package nodedisks

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage/nfs3"
)

// NFSExports implements api.NodeDisks. A server that offers only NFS 4 does not list its exports.
func (d *Disks) NFSExports(ctx context.Context, server string) ([]api.NFSExport, error) {
	ctx, cancel := context.WithTimeout(ctx, storages.Timeout)
	defer cancel()
	exports, err := nfs3.Exports(ctx, server)
	if err != nil {
		return nil, model.Errorf(model.ErrUnavailable, "node %s cannot list the exports of %s: %v; "+
			"check the address, or enter the export yourself if the server offers only NFS 4", d.Node, server, err)
	}
	var all []api.NFSExport
	for _, e := range exports {
		all = append(all, api.NFSExport{Path: e.Path, Options: cmp.Or(strings.Join(e.Clients, ","), "*")})
	}
	slices.SortFunc(all, func(a, b api.NFSExport) int { return strings.Compare(a.Path, b.Path) })
	return all, nil
}

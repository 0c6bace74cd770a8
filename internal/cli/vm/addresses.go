package vm

import (
	"context"
	"io"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
)

// addressedGuest is a row of `sauh vm list --addresses`.
type addressedGuest struct {
	model.Guest
	MACs []string `json:"macs"`
	IPs  []string `json:"ips"`
}

func withAddresses(ctx context.Context, c *client.Client, guests []model.Guest) ([]addressedGuest, error) {
	all, err := c.GuestAddresses(ctx)
	if err != nil {
		return nil, err
	}
	byID := map[model.VMID]api.GuestAddresses{}
	for _, a := range all {
		byID[a.VMID] = a
	}
	out := make([]addressedGuest, len(guests))
	for i, g := range guests {
		a := byID[g.VMID]
		out[i] = addressedGuest{Guest: g, MACs: append([]string{}, a.MACs...), IPs: append([]string{}, a.IPs...)}
	}
	return out, nil
}

func printAddresses(w io.Writer, guests []addressedGuest) {
	rows := [][]string{{"VMID", "NAME", "NODE", "STATUS", "MAC", "IP"}}
	for _, g := range guests {
		rows = append(rows, []string{
			g.VMID.String(), g.Name, g.Node, displayStatus(g.Kind(), g.Status, g.QMPStatus, g.Frozen),
			strings.Join(g.MACs, ","), strings.Join(g.IPs, ","),
		})
	}
	output.Table(w, rows...)
}

package apitest

import (
	"cmp"
	"context"

	"sauh.dev/sauh/internal/api"
)

type addressRole struct{ f *Fake }

func changed(r api.AddressChange) api.AddressResult {
	return api.AddressResult{Mgmt: cmp.Or(r.Mgmt, "10.10.1.1"), Cluster: cmp.Or(r.Cluster, "10.10.2.1")}
}

// ChangeAddresses implements api.NodeAddresses.
func (a addressRole) ChangeAddresses(_ context.Context, r api.AddressChange) (api.AddressResult, error) {
	return changed(r), a.f.call("NodeAddresses.ChangeAddresses", "%+v", r)
}

// RecordMove implements api.NodeAddresses.
func (a addressRole) RecordMove(_ context.Context, node string, r api.AddressChange) (api.AddressResult, error) {
	return changed(r), a.f.call("NodeAddresses.RecordMove", "%s %+v", node, r)
}

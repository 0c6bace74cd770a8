package api

import (
	"context"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// GuestImport takes over guests whose files and disks are there already.
type GuestImport interface {
	// CheckImport says what would become of a guest on this node that has this file. It changes nothing.
	CheckImport(ctx context.Context, id model.VMID, file []byte) (ImportCheck, error)
	// ImportGuest makes the file this node's, as it is. It refuses what CheckImport has a problem with.
	ImportGuest(ctx context.Context, id model.VMID, file []byte) error
}

// ImportCheck is what speaks against a guest, and what it would not have.
type ImportCheck struct {
	Problems []string       `json:"problems"` // sentences; with one the guest cannot be imported
	Losses   []pveconf.Loss `json:"losses"`
}

func (s *server) guestImportRoutes() []route {
	const path = "/sauh/nodes/{node}/import/{vmid}"
	return []route{
		onNode("POST "+path+"/check", func(ctx context.Context, c *call) (any, error) {
			return s.b.Import.CheckImport(ctx, c.args.vmid(), []byte(c.args["config"]))
		}, required(text("config"))),
		onNode("POST "+path, func(ctx context.Context, c *call) (any, error) {
			return nil, s.b.Import.ImportGuest(ctx, c.args.vmid(), []byte(c.args["config"]))
		}, required(text("config"))),
	}
}

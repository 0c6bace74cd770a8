package apitest

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/pveimport"
)

// importRole has a problem with files that cannot be read and with ids that are taken.
type importRole struct{ f *Fake }

func (r importRole) CheckImport(_ context.Context, id model.VMID, file []byte) (api.ImportCheck, error) {
	conf, err := pveconf.ParseKind(pveimport.KindOf(file), file)
	if err != nil {
		return api.ImportCheck{Problems: []string{err.Error()}}, nil
	}
	check := api.ImportCheck{Losses: pveconf.Losses(conf)}
	if r.f.exists(id) == nil {
		check.Problems = []string{"guest " + id.String() + " already exists"}
	}
	return check, nil
}

func (r importRole) ImportGuest(_ context.Context, id model.VMID, file []byte) error {
	return r.f.call("Import.ImportGuest", "%d %q", id, file)
}

package pve

// importOVF runs 'sauh vm import'. As in Proxmox VE, the guest gets no NICs.
func importOVF(r *pveRun) error {
	if err := r.checkOptions("vmid", "manifest", "storage", "format", "dryrun"); err != nil {
		return err
	}
	args := []string{
		"vm", "import", "--bridge=none", "--storage=" + r.params.Get("storage"), "--format=" + r.params.Get("format"),
	}
	if r.params.Has("dryrun") {
		args = append(args, "--dry-run="+r.params.Get("dryrun"))
	}
	return r.env.Dispatch(r.ctx, append(args, "--", r.params.Get("vmid"), r.params.Get("manifest"))...)
}

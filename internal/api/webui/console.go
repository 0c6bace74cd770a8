package webui

import (
	"net/http"

	"sauh.dev/sauh/internal/core/model"
)

// consolePage returns the page of this UI for a link to Proxmox VE's console, such as /?console=kvm&novnc=1&vmid=100,
// or "" if the request is no such link.
func consolePage(r *http.Request) string {
	if r.URL.Path != "/" {
		return ""
	}
	query := r.URL.Query()
	switch query.Get("console") {
	case "kvm":
		if id, err := model.ParseVMID(query.Get("vmid")); err == nil {
			return "/guests/" + id.String() + "/console"
		}
	case "shell":
		if node := query.Get("node"); model.ValidateNodeName(node) == nil {
			return "/nodes/" + node + "/shell"
		}
	}
	return ""
}

package guest

import (
	"io"
	"net/http"
	"os"
)

// cdDrive is the first SCSI CD drive of a machine.
const cdDrive = "/dev/sr0"

// readCD responds with the contents of the CD.
func readCD(w http.ResponseWriter, _ *http.Request) {
	f, err := os.Open(cdDrive)
	if err != nil {
		http.Error(w, err.Error(), http.StatusNotFound)
		return
	}
	defer f.Close()
	w.Header().Set("Content-Type", "application/octet-stream")
	_, _ = io.Copy(w, f) // the client detects a truncated response
}

package rest

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/model"
)

// Any URL and body must yield either an error or arguments that a route can safely read.
func FuzzParameters(f *testing.F) {
	f.Add("vmid=0100&node=n1", "cores=2;memory=512&delete=args", false)
	f.Add("a=%zz", `{"vmid":1e2,"cores":[1,2],"x":{"y":null}}`, true)
	f.Fuzz(func(t *testing.T, query, body string, isJSON bool) {
		r := httptest.NewRequest(http.MethodPost, "/", strings.NewReader(body))
		r.URL.RawQuery = query
		if isJSON {
			r.Header.Set("Content-Type", "application/json")
		}
		sp := Spec{
			Params:    []Param{Required(VMID()), Required(Text("node")), Flag("force"), List("command")},
			guestKeys: model.VM,
		}
		a, err := readArgs(r, map[string]string{"vmid": "100", "node": "n1"}, sp)
		if err != nil {
			_ = AsError(err).body()
			return
		}
		if a["vmid"] != "100" || a["node"] != "n1" {
			t.Errorf("the path's parameters became %q", fmt.Sprint(a))
		}
		if errs := sp.Check(a); len(errs) == 0 &&
			(a.VMID() != model.VMID(100) || a.Has("force") && a["force"] != "0" && a["force"] != "1") {
			t.Errorf("taken: %q", fmt.Sprint(a))
		}
	})
}

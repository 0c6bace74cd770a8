package doctor

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/qemubug"
)

func TestQEMUDefectIsReportedOncePerCluster(t *testing.T) {
	nodes := []Node{{Name: "n1"}, {Name: "n2"}, {Name: "n3", Defects: []Defect{{Code: "newer"}}}}
	for i := range 50 {
		nodes[i%2].AddGuestQEMU(model.VMID(100+i), qemubug.Parse("10.0.2"))
	}
	var f findings
	f.defects(nodes)
	if len(f) != 1 || len(f[0].Nodes) != 2 || !strings.Contains(f[0].Reason, "118, 119 and 30 more") {
		t.Errorf("got %+v", f)
	}
}

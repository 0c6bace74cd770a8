package doctor

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/qemubug"
)

// exposed gives guest 100 of a node a defect on two disks.
func exposed(d *qemubug.Defect, s qemubug.State) func(*Node) {
	return func(n *Node) {
		for _, disk := range []string{"scsi0", "scsi1"} {
			n.AddExposure(100, qemubug.Exposure{Defect: d, QEMU: qemubug.Parse("10.0.2"), Disk: disk, State: s})
		}
	}
}

func TestADefectIsOneFindingForTheWholeCluster(t *testing.T) {
	nodes := []Node{{Name: "n1"}, {Name: "n2"}, {Name: "n3", Defects: []Defect{{Complaint: Complaint{Code: "newer"}}}}}
	for i := range 50 {
		nodes[i%2].AddExposure(model.VMID(100+i), qemubug.Exposure{Defect: qemubug.TrimHang})
	}
	var f findings
	f.defects(nodes)
	if len(f) != 1 || len(f[0].Nodes) != 2 || !strings.Contains(f[0].Reason, "118, 119 and 30 more") {
		t.Errorf("got %+v", f)
	}
}

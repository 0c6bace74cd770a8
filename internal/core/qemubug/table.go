package qemubug

// The defects.
//
//nolint:gochecknoglobals // a constant table
var (
	MirrorStartLoss = &Defect{
		Trigger: "write while a disk mirror starts", Effect: "lost writes",
		Since: Version{8, 0, 0}, Fixed: []Version{{10, 0, 9}, {10, 1, 5}, {10, 2, 2}, {11, 0, 0}}, Commit: "0f51f9c342",
		Workaround: "starts the mirror with the whole disk marked dirty, or pauses the guest while it starts",
	}
	MirrorStartCrash = &Defect{
		Trigger: "write while a write-blocking disk mirror starts", Effect: "crash",
		Fixed: []Version{{8, 0, 0}}, Commit: "32125b1460",
		Workaround: "pauses the guest while the mirror starts",
	}
)

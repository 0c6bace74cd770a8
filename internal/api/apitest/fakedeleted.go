package apitest

import "sauh.dev/sauh/internal/core/model"

// DeletedVMID is the ID of a guest that the fake cluster once had.
const DeletedVMID model.VMID = 600

func (guestsRole) MayHaveExisted(id model.VMID) bool { return id == DeletedVMID }

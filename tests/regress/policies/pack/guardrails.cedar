// In the place of the pack's file of this name: nothing waits for anybody.

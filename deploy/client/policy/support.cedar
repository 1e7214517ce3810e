@id("support-reads")
permit (principal in Group::"support", action in [Action::"Connect", Action::"Read"], resource);

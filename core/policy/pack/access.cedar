// Who gets in, and what they may do there. What no rule here permits is refused.
//
// A principal that is only in `auditors`, or in no group, reaches no database: auditors read the audit lake.
// An agent is asked about together with everyone it acts for, so it never has more than they have.

@id("pack.people")
permit (
  principal is User,
  action in [Action::"Connect", Action::"Read", Action::"Write", Action::"Define", Action::"Export"],
  resource
)
when {
  principal in Group::"developers" || principal in Group::"dba" || principal in Group::"admins"
};

@id("pack.services")
permit (
  principal is Service,
  action in [Action::"Connect", Action::"Read", Action::"Write", Action::"Define", Action::"Export"],
  resource
);

@id("pack.agents")
permit (
  principal is Agent,
  action in [Action::"Connect", Action::"Read", Action::"Write", Action::"Define", Action::"Export"],
  resource
);

// Analysts only read. Where a database has a restricted role, their sessions connect as that role.
@id("pack.analysts")
@access_mode("read_only")
permit (principal is User in Group::"analysts", action in [Action::"Connect", Action::"Read", Action::"Export"], resource)
unless {
  principal in Group::"developers" || principal in Group::"dba" || principal in Group::"admins"
};

// In an incident, a DBA ends the session that blocks the others.
@id("pack.dba-stop-sessions")
permit (principal is User, action == Action::"Call", resource)
when {
  (principal in Group::"dba" || principal in Group::"admins") &&
  resource.schema == "pg_catalog" && ["pg_cancel_backend", "pg_terminate_backend"].contains(resource.name)
};

// Holds are made by taking this back: see guardrails.cedar.
@id("pack.no-approval-needed")
permit (principal, action == Action::"WithoutApproval", resource);

// Nothing permits Administer (GRANT, roles, SET ROLE, server settings, COPY to programs and server files) or
// RunOpaque (DO, CALL, untrusted functions, statements that cannot be analysed): both are closed, but for one case in
// guardrails.cedar.

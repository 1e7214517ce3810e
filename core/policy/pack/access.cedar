// Who may connect, and what they may do. Anything that no rule permits is denied.
//
// A user who is only in `auditors`, or in no group, cannot connect to any database. Auditors read
// the audit lake. An agent's request is also evaluated for every principal that it acts for, so an
// agent never has more access than they have.

// Developers, DBAs and administrators read and change data.
@id("pack.people")
permit (
  principal is User,
  action in [Action::"Connect", Action::"Read", Action::"Write", Action::"Define", Action::"Export"],
  resource
)
when {
  principal in Group::"developers" || principal in Group::"dba" || principal in Group::"admins"
};

// Services read and change data.
@id("pack.services")
permit (
  principal is Service,
  action in [Action::"Connect", Action::"Read", Action::"Write", Action::"Define", Action::"Export"],
  resource
);

// Agents read and change data, as far as the principals that they act for may.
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

// Lets DBAs and administrators end a blocking session during an incident.
@id("pack.dba-stop-sessions")
permit (principal is User, action == Action::"Call", resource)
when {
  (principal in Group::"dba" || principal in Group::"admins") &&
  resource.schema == "pg_catalog" && ["pg_cancel_backend", "pg_terminate_backend"].contains(resource.name)
};

// No approval is needed by default. A rule holds a statement by forbidding this action: see
// guardrails.cedar.
@id("pack.no-approval-needed")
permit (principal, action == Action::"WithoutApproval", resource);

// Administer (GRANT, roles, SET ROLE, server settings, COPY to programs and server files) and RunOpaque
// (DO, CALL, untrusted functions, statements that cannot be analyzed) are denied. The exceptions are in
// guardrails.cedar, and they all require an approval.

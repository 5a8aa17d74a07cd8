//! PURE. The texts of the pages for users, in each language. A language model has made the translations.
//!
//! A text is no HTML. `{name}` is a placeholder, which [`Language::fill`] replaces.

use super::language::Language;

macro_rules! texts {
    ($($name:ident { en: $en:literal, de: $de:literal, fr: $fr:literal, es: $es:literal, })*) => {
        /// A text of a page.
        #[derive(Debug, Clone, Copy)]
        pub(super) enum Text { $($name,)* }

        impl Text {
            #[cfg(test)]
            const ALL: &[Text] = &[$(Text::$name,)*];

            /// The text in `language`, with its placeholders.
            pub(super) fn translation(self, language: Language) -> &'static str {
                match self {
                    $(Text::$name => match language {
                        Language::English => $en,
                        Language::German => $de,
                        Language::French => $fr,
                        Language::Spanish => $es,
                    },)*
                }
            }
        }
    };
}

texts! {
    InvitedBy {
        en: "{name} invites you to chat",
        de: "{name} lädt Sie zum Chatten ein",
        fr: "{name} vous invite à discuter",
        es: "{name} te invita a chatear",
    }
    Invited {
        en: "You are invited to chat",
        de: "Sie sind zum Chatten eingeladen",
        fr: "Une invitation à discuter vous attend",
        es: "Tienes una invitación para chatear",
    }
    AddContact {
        en: "Add {contact} to your contacts. You need an XMPP account, on any server.",
        de: "Fügen Sie {contact} zu Ihren Kontakten hinzu. Sie brauchen ein XMPP-Konto auf einem beliebigen Server.",
        fr: "Ajoutez {contact} à vos contacts. Il vous faut un compte XMPP, sur n’importe quel serveur.",
        es: "Añade a {contact} a tus contactos. Necesitas una cuenta XMPP en cualquier servidor.",
    }
    AccountWaits {
        en: "The account {user} is waiting for you.",
        de: "Das Konto {user} wartet auf Sie.",
        fr: "Le compte {user} vous attend.",
        es: "La cuenta {user} te espera.",
    }
    GetAccount {
        en: "Get your own account on {domain}.",
        de: "Erstellen Sie Ihr eigenes Konto auf {domain}.",
        fr: "Créez votre propre compte sur {domain}.",
        es: "Crea tu propia cuenta en {domain}.",
    }
    FirstContact {
        en: "Your first contact is {contact}.",
        de: "Ihr erster Kontakt ist {contact}.",
        fr: "Votre premier contact est {contact}.",
        es: "Tu primer contacto es {contact}.",
    }
    QrCode {
        en: "QR code of this page",
        de: "QR-Code dieser Seite",
        fr: "Code QR de cette page",
        es: "Código QR de esta página",
    }
    ContinueOnPhone {
        en: "Continue on your phone",
        de: "Auf dem Handy fortfahren",
        fr: "Continuez sur votre téléphone",
        es: "Continúa en tu teléfono",
    }
    ScanCode {
        en: "Scan this code with its camera, or follow the steps below on this device.",
        de: "Scannen Sie diesen Code mit der Kamera, oder folgen Sie den Schritten unten auf diesem Gerät.",
        fr: "Scannez ce code avec son appareil photo, ou suivez les étapes ci-dessous sur cet appareil.",
        es: "Escanea este código con la cámara, o sigue los pasos de abajo en este dispositivo.",
    }
    WorksUntil {
        en: "This link works once, until {day} {month} {year}, {time} UTC.",
        de: "Dieser Link gilt einmal, bis zum {day}. {month} {year}, {time} UTC.",
        fr: "Ce lien est utilisable une seule fois, jusqu’au {day} {month} {year} à {time} UTC.",
        es: "Este enlace sirve una sola vez, hasta el {day} de {month} de {year}, {time} UTC.",
    }
    Months {
        en: "January February March April May June July August September October November December",
        de: "Januar Februar März April Mai Juni Juli August September Oktober November Dezember",
        fr: "janvier février mars avril mai juin juillet août septembre octobre novembre décembre",
        es: "enero febrero marzo abril mayo junio julio agosto septiembre octubre noviembre diciembre",
    }
    InstallApp {
        en: "Install a chat app",
        de: "Chat-App installieren",
        fr: "Installez une application de messagerie",
        es: "Instala una aplicación de chat",
    }
    ForAndroid {
        en: "{app} for Android",
        de: "{app} für Android",
        fr: "{app} pour Android",
        es: "{app} para Android",
    }
    ForApple {
        en: "{app} for iPhone, iPad and Mac",
        de: "{app} für iPhone, iPad und Mac",
        fr: "{app} pour iPhone, iPad et Mac",
        es: "{app} para iPhone, iPad y Mac",
    }
    ForDesktop {
        en: "{app} for Windows and Linux",
        de: "{app} für Windows und Linux",
        fr: "{app} pour Windows et Linux",
        es: "{app} para Windows y Linux",
    }
    OtherDevices {
        en: "Apps for other devices",
        de: "Apps für andere Geräte",
        fr: "Applications pour d’autres appareils",
        es: "Aplicaciones para otros dispositivos",
    }
    OtherApps {
        en: "Any other {link} works too.",
        de: "Jede andere {link} funktioniert auch.",
        fr: "Toute autre {link} fonctionne aussi.",
        es: "También sirve cualquier otra {link}.",
    }
    XmppApp {
        en: "XMPP app",
        de: "XMPP-App",
        fr: "application XMPP",
        es: "aplicación XMPP",
    }
    ComeBack {
        en: "Come back and accept",
        de: "Zurückkommen und annehmen",
        fr: "Revenez et acceptez",
        es: "Vuelve y acepta",
    }
    OpenInApp {
        en: "Open in the app",
        de: "In der App öffnen",
        fr: "Ouvrir dans l’application",
        es: "Abrir en la aplicación",
    }
    AddByHand {
        en: "If nothing happens, add the address above in your app.",
        de: "Wenn nichts passiert, fügen Sie die Adresse oben in Ihrer App hinzu.",
        fr: "Si rien ne se passe, ajoutez l’adresse ci-dessus dans votre application.",
        es: "Si no pasa nada, añade la dirección de arriba en tu aplicación.",
    }
    SignUpHere {
        en: "Nothing happens? Sign up here",
        de: "Nichts passiert? Hier registrieren",
        fr: "Rien ne se passe\u{a0}? Inscrivez-vous ici",
        es: "¿No pasa nada? Regístrate aquí",
    }
    CreateYourAccount {
        en: "Create your account",
        de: "Erstellen Sie Ihr Konto",
        fr: "Créez votre compte",
        es: "Crea tu cuenta",
    }
    AppComesNext {
        en: "The next page helps you to install an app.",
        de: "Die nächste Seite hilft Ihnen, eine App zu installieren.",
        fr: "La page suivante vous aide à installer une application.",
        es: "La página siguiente te ayuda a instalar una aplicación.",
    }
    BrowserComesNext {
        en: "You can then chat in your browser, or install an app.",
        de: "Danach können Sie im Browser chatten oder eine App installieren.",
        fr: "Vous pourrez ensuite discuter dans votre navigateur ou installer une application.",
        es: "Después podrás chatear en el navegador o instalar una aplicación.",
    }
    SignUpForBrowser {
        en: "No app? Sign up here and chat in your browser",
        de: "Keine App? Hier registrieren und im Browser chatten",
        fr: "Pas d’application\u{a0}? Inscrivez-vous ici et discutez dans votre navigateur",
        es: "¿No tienes aplicación? Regístrate aquí y chatea en el navegador",
    }
    ChatInBrowser {
        en: "Chat in your browser",
        de: "Im Browser chatten",
        fr: "Discuter dans le navigateur",
        es: "Chatear en el navegador",
    }
    AppsDoMore {
        en: "For calls and end-to-end encryption, you need an app.",
        de: "Für Anrufe und Ende-zu-Ende-Verschlüsselung brauchen Sie eine App.",
        fr: "Les appels et le chiffrement de bout en bout nécessitent une application.",
        es: "Para las llamadas y el cifrado de extremo a extremo necesitas una aplicación.",
    }
    IfAppAccepts {
        en: "If your app accepts invitations, you can also {link}.",
        de: "Wenn Ihre App Einladungen annimmt, können Sie auch {link}.",
        fr: "Si votre application accepte les invitations, vous pouvez aussi {link}.",
        es: "Si tu aplicación acepta invitaciones, también puedes {link}.",
    }
    OpenThisLink {
        en: "open this link in the app",
        de: "diesen Link in der App öffnen",
        fr: "ouvrir ce lien dans l’application",
        es: "abrir este enlace en la aplicación",
    }
    UserName {
        en: "User name",
        de: "Benutzername",
        fr: "Nom d’utilisateur",
        es: "Nombre de usuario",
    }
    AddressHint {
        en: "Your address is this name with @{domain}.",
        de: "Ihre Adresse ist dieser Name mit @{domain}.",
        fr: "Votre adresse est ce nom suivi de @{domain}.",
        es: "Tu dirección es este nombre seguido de @{domain}.",
    }
    Password {
        en: "Password",
        de: "Passwort",
        fr: "Mot de passe",
        es: "Contraseña",
    }
    PasswordHint {
        en: "At least {count} characters.",
        de: "Mindestens {count} Zeichen.",
        fr: "Au moins {count} caractères.",
        es: "Al menos {count} caracteres.",
    }
    RepeatPassword {
        en: "Repeat the password",
        de: "Passwort wiederholen",
        fr: "Répétez le mot de passe",
        es: "Repite la contraseña",
    }
    CreateAccount {
        en: "Create account",
        de: "Konto erstellen",
        fr: "Créer le compte",
        es: "Crear cuenta",
    }
    AwaitsApproval {
        en: "Your account awaits approval",
        de: "Ihr Konto wartet auf die Freigabe",
        fr: "Votre compte est en attente de validation",
        es: "Tu cuenta está pendiente de aprobación",
    }
    LogInAfterApproval {
        en: "You can log in as soon as it has been approved.",
        de: "Sie können sich anmelden, sobald es freigegeben ist.",
        fr: "Vous pourrez vous connecter dès qu’il aura été validé.",
        es: "Podrás iniciar sesión en cuanto se apruebe.",
    }
    TryAgain {
        en: "Please try again",
        de: "Bitte versuchen Sie es noch einmal",
        fr: "Veuillez réessayer",
        es: "Inténtalo de nuevo",
    }
    NotCreated {
        en: "Your account on {domain} was not created.",
        de: "Ihr Konto auf {domain} wurde nicht erstellt.",
        fr: "Votre compte sur {domain} n’a pas été créé.",
        es: "No se ha creado tu cuenta en {domain}.",
    }
    BadName {
        en: "Choose a user name without spaces and without any of \" & ' / : < > @",
        de: "Wählen Sie einen Benutzernamen ohne Leerzeichen und ohne \" & ' / : < > @",
        fr: "Choisissez un nom d’utilisateur sans espace et sans \" & ' / : < > @",
        es: "Elige un nombre de usuario sin espacios y sin \" & ' / : < > @",
    }
    NameTaken {
        en: "This user name is taken.",
        de: "Dieser Benutzername ist vergeben.",
        fr: "Ce nom d’utilisateur est déjà pris.",
        es: "Este nombre de usuario ya está en uso.",
    }
    OtherName {
        en: "The invitation is for another user name.",
        de: "Die Einladung gilt für einen anderen Benutzernamen.",
        fr: "L’invitation est destinée à un autre nom d’utilisateur.",
        es: "La invitación es para otro nombre de usuario.",
    }
    PasswordsDiffer {
        en: "The two passwords differ.",
        de: "Die beiden Passwörter stimmen nicht überein.",
        fr: "Les deux mots de passe sont différents.",
        es: "Las dos contraseñas no coinciden.",
    }
    PasswordTooShort {
        en: "Choose a password of at least {count} characters.",
        de: "Wählen Sie ein Passwort mit mindestens {count} Zeichen.",
        fr: "Choisissez un mot de passe d’au moins {count} caractères.",
        es: "Elige una contraseña de al menos {count} caracteres.",
    }
    BadPassword {
        en: "This password is too long, or has a character that cannot be used.",
        de: "Dieses Passwort ist zu lang oder enthält ein unzulässiges Zeichen.",
        fr: "Ce mot de passe est trop long ou contient un caractère non autorisé.",
        es: "Esta contraseña es demasiado larga o contiene un carácter no permitido.",
    }
    AccountReady {
        en: "Your account is ready",
        de: "Ihr Konto ist bereit",
        fr: "Votre compte est prêt",
        es: "Tu cuenta está lista",
    }
    WriteDown {
        en: "Write down your address and your password.",
        de: "Notieren Sie Ihre Adresse und Ihr Passwort.",
        fr: "Notez votre adresse et votre mot de passe.",
        es: "Anota tu dirección y tu contraseña.",
    }
    LogIn {
        en: "Log in",
        de: "Anmelden",
        fr: "Connectez-vous",
        es: "Inicia sesión",
    }
    UseExistingAccount {
        en: "In the app, choose to use an existing account. Enter your password and this address:",
        de: "Wählen Sie in der App ein bestehendes Konto. Geben Sie Ihr Passwort und diese Adresse ein:",
        fr: "Dans l’application, choisissez d’utiliser un compte existant. Saisissez votre mot de passe et cette adresse\u{a0}:",
        es: "En la aplicación, elige usar una cuenta existente. Introduce tu contraseña y esta dirección:",
    }
    ChoosePassword {
        en: "Choose a new password",
        de: "Wählen Sie ein neues Passwort",
        fr: "Choisissez un nouveau mot de passe",
        es: "Elige una contraseña nueva",
    }
    DevicesLogOut {
        en: "All your devices will be logged out. Your account keeps its contacts and messages.",
        de: "Alle Ihre Geräte werden abgemeldet. Ihr Konto behält seine Kontakte und Nachrichten.",
        fr: "Tous vos appareils seront déconnectés. Votre compte conserve ses contacts et ses messages.",
        es: "Se cerrará la sesión en todos tus dispositivos. Tu cuenta conserva sus contactos y mensajes.",
    }
    YourAddress {
        en: "Your address",
        de: "Ihre Adresse",
        fr: "Votre adresse",
        es: "Tu dirección",
    }
    SetPassword {
        en: "Set password",
        de: "Passwort speichern",
        fr: "Enregistrer le mot de passe",
        es: "Guardar contraseña",
    }
    PasswordChanged {
        en: "Your password is changed",
        de: "Ihr Passwort wurde geändert",
        fr: "Votre mot de passe a été modifié",
        es: "Se ha cambiado tu contraseña",
    }
    EnterNewPassword {
        en: "Enter the new password in the chat app on each of your devices.",
        de: "Geben Sie das neue Passwort auf jedem Ihrer Geräte in der Chat-App ein.",
        fr: "Saisissez le nouveau mot de passe dans l’application de messagerie, sur chacun de vos appareils.",
        es: "Introduce la contraseña nueva en la aplicación de chat de cada uno de tus dispositivos.",
    }
    Unknown {
        en: "This link is not valid",
        de: "Dieser Link ist ungültig",
        fr: "Ce lien n’est pas valide",
        es: "Este enlace no es válido",
    }
    UnknownAdvice {
        en: "Check that the link is complete. If it is, ask the person who sent it for a new one.",
        de: "Prüfen Sie, ob der Link vollständig ist. Wenn ja, bitten Sie die Person, die ihn geschickt hat, um einen neuen.",
        fr: "Vérifiez que le lien est complet. Si c’est le cas, demandez-en un nouveau à la personne qui vous l’a envoyé.",
        es: "Comprueba que el enlace esté completo. Si lo está, pide uno nuevo a quien te lo envió.",
    }
    Expired {
        en: "This link has expired",
        de: "Dieser Link ist abgelaufen",
        fr: "Ce lien a expiré",
        es: "Este enlace ha caducado",
    }
    ExpiredAdvice {
        en: "Ask the person who sent it for a new one.",
        de: "Bitten Sie die Person, die ihn geschickt hat, um einen neuen.",
        fr: "Demandez-en un nouveau à la personne qui vous l’a envoyé.",
        es: "Pide uno nuevo a quien te lo envió.",
    }
    Used {
        en: "This link was already used",
        de: "Dieser Link wurde schon verwendet",
        fr: "Ce lien a déjà été utilisé",
        es: "Este enlace ya se ha usado",
    }
    UsedAdvice {
        en: "If that was you, open your chat app and log in. If not, ask the person who sent it for a new one.",
        de: "Wenn Sie das waren, öffnen Sie Ihre Chat-App und melden Sie sich an. Wenn nicht, bitten Sie die Person, die ihn geschickt hat, um einen neuen.",
        fr: "Si c’était vous, ouvrez votre application de messagerie et connectez-vous. Sinon, demandez-en un nouveau à la personne qui vous l’a envoyé.",
        es: "Si fuiste tú, abre tu aplicación de chat e inicia sesión. Si no, pide uno nuevo a quien te lo envió.",
    }
    Unavailable {
        en: "The server cannot answer now",
        de: "Der Server kann gerade nicht antworten",
        fr: "Le serveur ne peut pas répondre pour le moment",
        es: "El servidor no puede responder ahora",
    }
    UnavailableAdvice {
        en: "Please open the link again in a few minutes.",
        de: "Bitte öffnen Sie den Link in ein paar Minuten noch einmal.",
        fr: "Veuillez rouvrir le lien dans quelques minutes.",
        es: "Vuelve a abrir el enlace dentro de unos minutos.",
    }
    BadRequest {
        en: "The server cannot read this request",
        de: "Der Server kann diese Anfrage nicht lesen",
        fr: "Le serveur ne peut pas lire cette requête",
        es: "El servidor no puede leer esta solicitud",
    }
    BadRequestAdvice {
        en: "Please open the link again.",
        de: "Bitte öffnen Sie den Link noch einmal.",
        fr: "Veuillez rouvrir le lien.",
        es: "Vuelve a abrir el enlace.",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn placeholders(text: &str) -> Vec<&str> {
        assert_eq!(text.matches('{').count(), text.matches('}').count(), "{text}");
        let mut names: Vec<_> = text.split('{').skip(1).map(|rest| rest.split_once('}').unwrap().0).collect();
        names.sort_unstable();
        names
    }

    #[test]
    fn each_language_has_each_text_with_the_same_placeholders() {
        for text in Text::ALL {
            let english = text.translation(Language::English);
            for language in Language::ALL.into_iter().filter(|language| *language != Language::English) {
                let translated = text.translation(language);
                assert!(!translated.trim().is_empty() && translated != english, "{text:?} in {language:?}");
                assert_eq!(placeholders(translated), placeholders(english), "{text:?} in {language:?}");
            }
        }
    }

    #[test]
    fn each_language_has_twelve_months() {
        for language in Language::ALL {
            assert_eq!(Text::Months.translation(language).split(' ').count(), 12, "{language:?}");
        }
    }
}
